package feature

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
)

func TestHandler_Requests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAgent(t, newStore(), "a")
		a.AddOperation(Operation{Kind: "work", Run: untilCanceled, Validate: func(params json.RawMessage) error {
			switch string(params) {
			case `"bad"`:
				return errors.New("bad is not allowed")
			case `"large"`:
				return fmt.Errorf("%w for it", ErrNoSpace)
			case `"panic"`:
				panic("bug")
			}
			return nil
		}})
		a.run(t)
		for _, c := range []struct {
			method, path, body string
			code               int
			contains           string
		}{
			{"GET", "", "", 200, `{"operations":[]}`},
			{"POST", "", `{"kind":"other"}`, 400, `this agent supports [\"work\"]`},
			{"POST", "", `{"kind":"work","parameters":1}`, 400, `unknown field`},
			{"POST", "", `{"kind":"work","params":"bad"}`, 400, "bad is not allowed"},
			{"POST", "", `{"kind":"work","params":"large"}`, 400, `"code":"no_space"`},
			{"POST", "", `{"kind":"work","params":"panic"}`, 500, `"code":"internal"`},
			{"POST", "", `{"kind":"work","params":"` + strings.Repeat("x", MaxDocument) + `"}`, 400, "at most 4096 bytes"},
			{"POST", "", `{"kind":"work","params":{"n":1}}`, 202, `"id":1,"kind":"work","member":"a","status":"pending"`},
			{"POST", "", `{"kind":"work"}`, 409, "operation 1 (work) is still running on member a"},
			{"GET", "", "", 200, `"params":{"n":1}`},
			{"GET", "/2", "", 404, `"code":"not_found"`},
			{"GET", "/x", "", 400, "not a number"},
			{"GET", "/1/cancel", "", 404, "no such endpoint"},
			{"POST", "/1/cancel", "", 202, `"cancel_requested":true`},
			{"GET", "/1", "", 200, `"status":"canceled"`},
			{"POST", "/1/cancel", "", 409, "already finished"},
		} {
			w := httptest.NewRecorder()
			a.Handler().ServeHTTP(w, httptest.NewRequest(c.method, OperationsPath+c.path, strings.NewReader(c.body)))
			if w.Code != c.code || !strings.Contains(w.Body.String(), c.contains) {
				t.Errorf("%s %s %.40s: got %d %s, want %d with %s", c.method, c.path, c.body, w.Code, w.Body, c.code, c.contains)
			}
			advance(syncInterval)
		}
	})
}

// Every request must get a JSON response, and only a known kind may be started.
func FuzzHandler(f *testing.F) {
	f.Add("", `{"kind":"work","params":{"a":[1e999]}}`)
	f.Add("/18446744073709551616/cancel", "")
	f.Fuzz(func(t *testing.T, path, body string) {
		a := newAgent(t, newStore(), "a")
		a.AddOperation(Operation{Kind: "work", Run: untilCanceled})
		for _, method := range []string{"POST", "GET"} {
			w, r := httptest.NewRecorder(), httptest.NewRequest(method, OperationsPath, strings.NewReader(body))
			r.URL.Path += path
			a.Handler().ServeHTTP(w, r)
			isRedirect := w.Code/100 == 3 // to the cleaned path
			if w.Code >= 500 || !isRedirect && !json.Valid(w.Body.Bytes()) ||
				w.Code == 202 && !strings.Contains(w.Body.String(), `"kind":"work"`) {
				t.Errorf("%s: got %d %s", method, w.Code, w.Body)
			}
		}
	})
}
