package restapi

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"strings"
	"unicode"
)

// maxRequester limits the length of the name of a requester, in runes.
const maxRequester = 80

type senderKey struct{}

// sender is the origin of a request.
type sender struct{ user, host string }

func withSender(ctx context.Context, r *http.Request) context.Context {
	var s sender
	s.user, _, _ = r.BasicAuth()
	s.host, _, _ = net.SplitHostPort(r.RemoteAddr)
	return context.WithValue(ctx, senderKey{}, s)
}

// requester describes who sent a request. claimed is the name that the client gave, which is not verified.
func requester(ctx context.Context, claimed string) string {
	s, _ := ctx.Value(senderKey{}).(sender)
	name := cmp.Or(CleanRequester(claimed), CleanRequester(s.user), "REST API client")
	if s.host == "" {
		return name
	}
	return name + " from " + s.host
}

// CleanRequester shortens the name of a requester and removes unprintable characters.
func CleanRequester(name string) string {
	runes := []rune(strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return -1
		}
		return r
	}, name))
	return string(runes[:min(len(runes), maxRequester)])
}
