package waybill

import (
	"encoding/json"
	"strings"
)

const envelopeKey = "$waybill"

// checkpoint has a job's own value, and the state that another library keeps in an envelope.
type checkpoint struct {
	value string
	state map[string]json.RawMessage
}

// fieldsOfEnvelope returns the fields of an object that has the envelope's key, and otherwise nil.
func fieldsOfEnvelope(text string) (fields map[string]json.RawMessage) {
	if !strings.Contains(text, envelopeKey) || json.Unmarshal([]byte(text), &fields) != nil {
		return nil
	}
	if fields[envelopeKey] == nil {
		return nil
	}
	return fields
}

func readCheckpoint(text string) checkpoint {
	fields := fieldsOfEnvelope(text)
	var state map[string]json.RawMessage
	if fields == nil || json.Unmarshal(fields[envelopeKey], &state) != nil || state == nil {
		return checkpoint{value: text}
	}
	// Workers of 0.4.0 keep this time here, and the server now has it.
	delete(state, "unknownSince")
	return checkpoint{string(fields["value"]), state}
}

func (c checkpoint) text() (string, error) {
	if len(c.state) == 0 && fieldsOfEnvelope(c.value) == nil {
		return c.value, nil
	}
	if c.state == nil {
		c.state = map[string]json.RawMessage{}
	}
	text, err := encode(map[string]any{envelopeKey: c.state, "value": json.RawMessage(c.value)})
	return string(text), err
}
