package waybill

import (
	"bytes"
	"cmp"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"unicode/utf8"
)

// encode is json.Marshal without the escapes for HTML, which would count towards the limits.
func encode(value any) ([]byte, error) {
	var buffer bytes.Buffer
	encoder := json.NewEncoder(&buffer)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(value)
	return bytes.TrimSuffix(buffer.Bytes(), []byte("\n")), err
}

var errInvalidText = errors.New("a string is not valid UTF-8; use []byte, or encode it as Base64")

// isText says whether the strings pass through JSON unchanged. Two binary keys could become one.
func isText(values ...string) bool { return utf8.ValidString(strings.Join(values, " ")) }

// encodeExact encodes a user's value. It fails where encoding/json would silently replace bytes,
// or drop all that a struct holds.
func encodeExact(value any) ([]byte, error) {
	text, err := encode(value)
	if err != nil {
		return nil, err
	}
	if !utf8.Valid(text) {
		return nil, errInvalidText
	}
	// Each loss leaves one of these, but sound values and raw JSON may have them too. A build with
	// GOEXPERIMENT=nojsonv2 writes U+FFFD as an escape.
	for _, mark := range []string{"{}", "\ufffd", `\ufffd`} {
		if bytes.Contains(text, []byte(mark)) {
			err = findLoss(reflect.ValueOf(value), false, map[reflect.Value]bool{})
			break
		}
	}
	if err != nil {
		return nil, err
	}
	return text, nil
}

// findLoss searches the parts that encoding/json encodes by itself. It notes the pointers that it
// has followed, since a field that another one hides may be part of a cycle.
func findLoss(value reflect.Value, isEmbedded bool, seen map[reflect.Value]bool) error {
	if !value.IsValid() || seen[value] || encodesItself(value) {
		return nil
	}
	switch value.Kind() {
	case reflect.String:
		if !utf8.ValidString(value.String()) {
			return errInvalidText
		}
	case reflect.Pointer, reflect.Interface:
		seen[value] = true
		return findLoss(value.Elem(), isEmbedded && value.Kind() == reflect.Pointer, seen)
	case reflect.Slice, reflect.Array, reflect.Map:
		if value.Kind() == reflect.Slice && value.Type().Elem().Kind() == reflect.Uint8 {
			return nil
		}
		for key, element := range value.Seq2() {
			if err := cmp.Or(findLoss(key, false, seen), findLoss(element, false, seen)); err != nil {
				return err
			}
		}
	case reflect.Struct:
		// An embedded struct, such as a mutex, only adds to the fields of its owner.
		isOpaque := !isEmbedded
		for field, element := range value.Fields() {
			isVisible := field.IsExported() || field.Anonymous
			isOpaque = isOpaque && !isVisible
			if isVisible && field.Tag.Get("json") != "-" {
				if err := findLoss(element, field.Anonymous, seen); err != nil {
					return err
				}
			}
		}
		if isOpaque && !value.IsZero() {
			const format = "%s has no exported field, and would arrive empty; export its fields"
			return fmt.Errorf(format, value.Type())
		}
	}
	return nil
}

func encodesItself(value reflect.Value) bool {
	methods := value.Type()
	if value.CanAddr() && value.Kind() != reflect.Pointer {
		methods = reflect.PointerTo(methods)
	}
	// A build with GOEXPERIMENT=nojsonv2 lacks the interface of this method.
	_, isStreamed := methods.MethodByName("MarshalJSONTo")
	return isStreamed || methods.Implements(reflect.TypeFor[json.Marshaler]()) ||
		methods.Implements(reflect.TypeFor[encoding.TextMarshaler]())
}

func newDecoder(text string) *json.Decoder {
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.UseNumber()
	return decoder
}

// decodeStored reads a result or a checkpoint. Other kinds of worker may store text that is not
// JSON, which reads as a string.
func decodeStored(text string, target any) error {
	if text == "" {
		return nil
	}
	if !json.Valid([]byte(text)) {
		quoted, _ := encode(text) // A string always has an encoding.
		text = string(quoted)
	}
	if err := newDecoder(text).Decode(target); err != nil {
		return err
	}
	return checkSurrogates(text, target)
}

var surrogatePattern = regexp.MustCompile(`\\u[dD][89a-fA-F]`)

// checkSurrogates fails if decoding has replaced half a surrogate pair, as JavaScript may send.
func checkSurrogates(text string, decoded any) error {
	if !surrogatePattern.MatchString(text) {
		return nil
	}
	before := strings.Count(text, "\ufffd") + strings.Count(strings.ToLower(text), `\ufffd`)
	if after, _ := encode(decoded); bytes.Count(after, []byte("\ufffd")) > before {
		return errors.New("a string has half a surrogate pair; read it as a json.RawMessage")
	}
	return nil
}

func isObject(text string) bool {
	return strings.HasPrefix(strings.TrimLeft(text, " \t\r\n"), "{")
}
