package ports

import (
	"net"
	"testing"
)

func TestConflict_FindsOneAddressOfAll(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, number, _ := net.SplitHostPort(l.Addr().String())
	if err := Conflict(t.Context(), "", "127.0.0.2:"+number); err != nil {
		t.Error(err)
	}
	if Conflict(t.Context(), "*:"+number) == nil {
		t.Error("the occupied port was not found")
	}
}
