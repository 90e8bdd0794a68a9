package restapi

import (
	"cmp"
	"context"
	"strings"
	"unicode"

	"github.com/pgha/pgha/internal/base/account"
)

// maxRequester limits the length of the name of a requester, in runes.
const maxRequester = 80

// requester describes who sent a request. claimed is the name that the client gave, which is not verified. Only an
// administrator may use it, because features recognize their own switchovers by their name.
func requester(ctx context.Context, claimed string) string {
	actor, _ := account.ActorOf(ctx)
	if actor.Role != account.Administrator {
		claimed = ""
	}
	name := cmp.Or(CleanRequester(claimed), CleanRequester(actor.Account), "REST API client")
	if actor.From == "" {
		return name
	}
	return name + " from " + actor.From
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
