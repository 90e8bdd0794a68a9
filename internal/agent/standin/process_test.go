package standin

import (
	"strings"
	"testing"
)

func TestLastUpdate_DecodesLastCompleteOrServing(t *testing.T) {
	for name, r := range map[string]struct {
		text, want string
		serve      bool
	}{
		"no further update": {"\n", "first", false},
		"agent crashed":     {"\n" + `{"State":{"Name":"a"}}` + "\n" + `{"State":{"Name":"b"}}` + "\n" + `{"State":{"Na`, "b", false},
		"agent leaves":      {`{"State":{"Name":"a"},"Serve":true}` + "\n" + `{"State":{"Name":"b"}}` + "\n", "a", true},
		"tag named Serve":   {`{"State":{"Name":"a","Tags":{"Serve":true}}}` + "\n" + `{"State":{"Name":"b"}}` + "\n", "b", false},
	} {
		var first update
		first.State.Name = "first"
		got, err := lastUpdate(first, strings.NewReader(r.text))
		if err != nil || got.State.Name != r.want || got.Serve != r.serve {
			t.Errorf("%s: got state %q, serve %t, error %v", name, got.State.Name, got.Serve, err)
		}
	}
}
