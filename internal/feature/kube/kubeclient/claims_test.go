package kubeclient

import "testing"

func TestSize_Notations(t *testing.T) {
	for text, want := range map[string]string{
		"1.5Gi": "1536Mi", "1G": "1000000000", "2e3": "2000", "1024000m": "1Ki", "2Ti": "2Ti",
	} {
		var s Size
		if err := s.UnmarshalText([]byte(text)); err != nil || s.String() != want {
			t.Errorf("%s: got %s, %v; want %s", text, s, err, want)
		}
	}
	for _, text := range []string{"", "10GB", "-1Gi", "1Ei", "99999999999999999999P", "1e-999999999"} {
		var s Size
		if s.UnmarshalText([]byte(text)) == nil {
			t.Errorf("%q was accepted as %s", text, s)
		}
	}
}
