package roothelper

import (
	"encoding/json"
	"errors"
	"io"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature/tokenrotation"
)

// Command is the argument with which pgha-token@.service runs the agent's program.
const Command = "token-helper"

const maxRequest = 1 << 10

// Serve reads one tokenrotation.Request, changes the files of the host with the given configuration file, and writes a
// tokenrotation.HelperReply. configFile must not come from the requester.
func Serve(configFile string, in io.Reader, out io.Writer) error {
	var r tokenrotation.Request
	if json.NewDecoder(io.LimitReader(in, maxRequest)).Decode(&r) != nil {
		return errors.New("could not decode the request")
	}
	var reply tokenrotation.HelperReply
	if err := rotateFiles(configFile, r); err != nil {
		reply = tokenrotation.HelperReply{Error: err.Error(), Hint: errhint.Of(err)}
	}
	return json.NewEncoder(out).Encode(reply)
}
