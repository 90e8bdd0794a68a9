//go:build screenshots

package browser

import (
	"os"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/pgha/pgha/test/cluster"
)

// TestScreenshots writes the image of the README: a healthy cluster after a crash and a switchover.
func TestScreenshots(t *testing.T) {
	c, first := startCluster(t, cluster.Options{
		Scope: "orders", Names: []string{"pg-1", "pg-2", "pg-3"},
	}, nil)
	writer, err := c.StartWriter(t.Context(), cluster.WriterOptions{Hz: 20})
	must(t, err)
	defer writer.Stop()
	must(t, writer.WaitAcks(t.Context(), 20, timeout))
	must(t, first.Crash(t.Context()))
	_, err = c.WaitPrimary(t.Context(), timeout, first)
	must(t, err)
	must(t, first.PowerOn(t.Context()))
	waitHealthy(t, c)
	if out, err := c.Pghactl("switchover", "--candidate", first.Name, "--force"); err != nil {
		t.Fatalf("pghactl switchover: %v: %s", err, out)
	}
	waitHealthy(t, c)

	b := newTab(t)
	b.open("https://" + first.API() + "/")
	b.waitText("main", "No problems")
	b.waitFor(`document.querySelectorAll(".wide .edge.sync").length == 2`)
	b.save("ui-overview.png")
}

// save writes the page without its footer, which names the build.
func (b *tab) save(name string) {
	b.do(chromedp.EmulateViewport(1200, evaluate[int64](b, `document.querySelector("footer").offsetTop + 24`)))
	evaluate[bool](b, `document.querySelector("footer").hidden = true`)
	image, err := chromedp.Run(b.ctx, chromedp.CaptureScreenshot())
	must(b.t, err)
	must(b.t, os.WriteFile("../../docs/images/"+name, image, 0o644))
}
