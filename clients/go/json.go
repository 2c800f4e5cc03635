package waybill

import (
	"bytes"
	"encoding/json"
	"strings"
)

// encode is json.Marshal without the escapes for HTML, which would count towards the limits.
func encode(value any) ([]byte, error) {
	var buffer bytes.Buffer
	encoder := json.NewEncoder(&buffer)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(value)
	return bytes.TrimSuffix(buffer.Bytes(), []byte("\n")), err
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
	return newDecoder(text).Decode(target)
}

func isObject(text string) bool {
	return strings.HasPrefix(strings.TrimLeft(text, " \t\r\n"), "{")
}
