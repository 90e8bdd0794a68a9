package setup

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"golang.org/x/term"
)

// Console is the standard input and output of the command.
type Console struct {
	In          io.Reader
	Out         io.Writer // the result
	Err         io.Writer // prompts and progress
	Interactive bool      // In is a terminal

	interrupts chan os.Signal // a signal on it ends the process
}

// ProcessConsole returns the Console for the standard input of this process. From then on, an interrupt prints how to
// continue, and exits at once, because the commands can resume after any step.
func ProcessConsole(out, errOut io.Writer) Console {
	interactive := term.IsTerminal(int(os.Stdin.Fd()))
	c := Console{In: os.Stdin, Out: out, Err: errOut, Interactive: interactive, interrupts: make(chan os.Signal, 1)}
	c.acceptInterrupts()
	go func() {
		number, _ := (<-c.interrupts).(syscall.Signal)
		fmt.Fprintln(os.Stderr, "\npgha-agent: interrupted; to continue, repeat the same command")
		os.Exit(128 + int(number)) //nolint:forbidigo // replaces the default action of the signal
	}()
	return c
}

func (c Console) acceptInterrupts() {
	if c.interrupts != nil {
		signal.Notify(c.interrupts, syscall.SIGINT, syscall.SIGTERM)
	}
}

func (c Console) agrees() bool {
	fmt.Fprint(c.Err, "Continue? [y/N] ")
	answer, _ := bufio.NewReader(c.In).ReadString('\n') // an incomplete line is judged like any other
	answer = strings.ToLower(strings.TrimSpace(answer))
	return answer == "y" || answer == "yes"
}
