package browser

import (
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"github.com/pgha/pgha/test/cluster"
)

const (
	user, password = cluster.APIUser, cluster.APIPassword
	timeout        = 90 * time.Second
	phoneWidth     = 360
)

var screenshots = flag.String("screenshots", "", "save the pages that the tests check in this `directory`")

// newRepository returns a directory for backups.
func newRepository(t *testing.T) string {
	repository, err := os.MkdirTemp("", "pgha-ui-backups-")
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(repository) })
	must(t, os.Chmod(repository, 0o777))
	return repository
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startCluster starts a cluster and waits until it is healthy. The sections in pgha are added to each member's file.
func startCluster(t *testing.T, o cluster.Options, pgha map[string]any) (*cluster.Cluster, *cluster.Member) {
	t.Helper()
	o.Config = func(_ string, config map[string]any) { maps.Copy(cluster.Section(config, "pgha"), pgha) }
	c := cluster.New(t, o)
	return c, waitHealthy(t, c)
}

func waitHealthy(t *testing.T, c *cluster.Cluster) *cluster.Member {
	t.Helper()
	primary, err := c.WaitReady(t.Context(), 3*timeout)
	must(t, err)
	return primary
}

// forward returns an address on loopback that leads to a member's REST API, which may be in a network namespace.
func forward(t *testing.T, c *cluster.Cluster, m *cluster.Member) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			browser, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer browser.Close()
				agent, err := c.Dial(t.Context(), "tcp", m.API())
				if err != nil {
					return
				}
				go func() {
					_, _ = io.Copy(agent, browser)
					agent.Close()
				}()
				_, _ = io.Copy(browser, agent)
			}()
		}
	}()
	return l.Addr().String()
}

// tab is one tab of a headless Chromium.
type tab struct {
	t   *testing.T
	ctx context.Context

	mu     sync.Mutex
	errors []string // of scripts and of the content security policy
}

func newTab(t *testing.T) *tab {
	// Chromium has no sandbox as root, and does not know the cluster's CA.
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath("chromium"), chromedp.NoSandbox,
		chromedp.IgnoreCertErrors, chromedp.Flag("no-proxy-server", true), chromedp.WSURLReadTimeout(timeout),
		chromedp.Flag("process-per-site", true)) // a process for each window is slow on a small machine
	ctx, stop := chromedp.NewExecAllocator(context.Background(), options...)
	t.Cleanup(stop)
	return openTab(t, ctx)
}

// newWindow returns another window with the same cookies.
func (b *tab) newWindow() *tab { return openTab(b.t, b.ctx) }

func openTab(t *testing.T, parent context.Context) *tab {
	ctx, closeTab := chromedp.NewContext(parent)
	t.Cleanup(closeTab)
	b := &tab{t: t, ctx: ctx}
	must(t, chromedp.Do(ctx)) // the first tab starts the browser, which lives as long as its context
	console := chromedp.Console(ctx)
	go func() {
		for m, err := range console {
			if err == nil && (m.Type == chromedp.ConsoleException || strings.Contains(m.Text, "Content Security Policy")) {
				b.mu.Lock()
				b.errors = append(b.errors, m.Text)
				b.mu.Unlock()
			}
		}
	}()
	b.emulate(1280, "light")
	return b
}

func (b *tab) do(steps ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, timeout)
	defer cancel()
	must(b.t, chromedp.Do(ctx, steps...))
}

func tryEvaluate[T any](b *tab, script string) (T, error) {
	ctx, cancel := context.WithTimeout(b.ctx, timeout)
	defer cancel()
	return chromedp.Run(ctx, chromedp.Evaluate[T](script, chromedp.EvalAwaitPromise))
}

func evaluate[T any](b *tab, script string) T {
	b.t.Helper()
	result, err := tryEvaluate[T](b, script)
	must(b.t, err)
	return result
}

func (b *tab) emulate(width int64, theme string) {
	b.t.Helper()
	b.do(chromedp.EmulateViewport(width, 800), chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
		_, err := chromedp.Call(ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
			Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: theme}},
		})
		return err
	}))
}

func (b *tab) open(url string) {
	b.t.Helper()
	b.do(chromedp.Navigate(url))
}

// follow clicks a link or button, and waits until the next page has loaded.
func (b *tab) follow(selector string) {
	b.t.Helper()
	b.mark()
	b.do(chromedp.Click(chromedp.CSS(selector)))
	b.waitFor(`!window.marked && document.readyState == "complete"`)
}

func (b *tab) fill(selector, text string) {
	b.t.Helper()
	evaluate[string](b, fmt.Sprintf(`document.querySelector(%q).value = ""`, selector))
	b.do(chromedp.SendKeys(chromedp.CSS(selector), text))
}

// mark sets a variable that is lost when the browser loads a page.
func (b *tab) mark() { evaluate[bool](b, `window.marked = true`) }

func (b *tab) waitFor(condition string) {
	b.t.Helper()
	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for deadline := time.Now().Add(timeout); ; <-ticker.C {
		ok, err := tryEvaluate[bool](b, "Boolean("+condition+")") // fails during a navigation
		if ok {
			return
		}
		if time.Now().After(deadline) {
			b.t.Fatalf("timed out waiting for %s (last error: %v); the page shows:\n%s", condition, err,
				evaluate[string](b, "document.body.innerText"))
		}
	}
}

// waitText waits until an element visibly contains a text.
func (b *tab) waitText(selector, text string) {
	b.t.Helper()
	b.waitFor(fmt.Sprintf(`document.querySelector(%q)?.innerText.includes(%q)`, selector, text))
}

func (b *tab) signIn() {
	b.t.Helper()
	b.fill("#user", user)
	b.fill("#password", password)
	b.follow("main button")
}

// audit checks the current page with axe-core, and for horizontal scrolling, in both themes and widths.
func (b *tab) audit(name string) {
	b.t.Helper()
	axe, err := os.ReadFile(os.Getenv("PGHA_AXE"))
	if err != nil {
		b.t.Fatalf("could not read axe-core; run make ui-test: %v", err)
	}
	evaluate[bool](b, string(axe)+";true")
	for _, screen := range []struct {
		width int64
		theme string
	}{{phoneWidth, "dark"}, {1280, "light"}} {
		b.emulate(screen.width, screen.theme)
		b.screenshot(fmt.Sprintf("%s-%d", name, screen.width))
		for _, finding := range evaluate[[]string](b, `axe.run({preload: false, resultTypes: ["violations"]}).then(r => r.violations
			.filter(v => ["serious", "critical"].includes(v.impact))
			.flatMap(v => v.nodes.map(n => v.id + ": " + n.html + ": " + n.failureSummary)))`) {
			b.t.Errorf("%s, %v: %s", name, screen, finding)
		}
		if width := evaluate[int64](b, `document.documentElement.scrollWidth`); width > screen.width {
			b.t.Errorf("%s, %v: the page is %d pixels wide", name, screen, width)
		}
	}
}

// screenshot saves the page if -screenshots is set.
func (b *tab) screenshot(name string) {
	b.t.Helper()
	if *screenshots != "" {
		image, err := chromedp.Run(b.ctx, chromedp.FullScreenshot(100))
		must(b.t, err)
		must(b.t, os.WriteFile(filepath.Join(*screenshots, name+".png"), image, 0o644))
	}
}

func (b *tab) scriptErrors() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return append([]string(nil), b.errors...)
}
