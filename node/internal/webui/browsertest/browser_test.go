package browsertest

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// timeout limits each step, and allows for a busy machine.
const timeout = 60 * time.Second

// screen is a viewport and a color scheme.
type screen struct {
	name          string
	width, height int64
	scheme        string // light or dark
}

func phone() screen   { return screen{"phone", 390, 844, "light"} }
func desktop() screen { return screen{"desk", 1440, 900, "light"} }

func (s screen) dark() screen {
	s.scheme = "dark"
	return s
}

// chromium returns the path of a browser, and skips the test if there is none.
func chromium(t *testing.T) string {
	t.Helper()
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome", "chrome"} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	t.Skip("there is no Chromium on the PATH")
	return ""
}

// page is a browser tab with the web UI. Its methods fail the test on error.
type page struct {
	t   *testing.T
	ctx context.Context

	mu     sync.Mutex
	faults []string
}

// open loads url in a new browser. JavaScript exceptions and CSP violations fail the test.
func open(t *testing.T, url string, s screen) *page {
	t.Helper()
	options := []chromedp.ExecAllocatorOption{
		chromedp.ExecPath(chromium(t)), chromedp.Flag("disable-gpu", true), chromedp.Flag("disable-quic", true),
		chromedp.Flag("disable-component-update", true), chromedp.Flag("hide-scrollbars", true),
		chromedp.WSURLReadTimeout(timeout),
		chromedp.IgnoreCertErrors, // the browser does not trust the test CA
	}
	if os.Geteuid() == 0 { // the sandbox does not work as root
		options = append(options, chromedp.NoSandbox)
	}
	p := &page{t: t}
	ctx, closeBrowser := chromedp.NewContext(t.Context(), chromedp.WithAllocatorOptions(options...), chromedp.WithListener(p.listen))
	p.ctx = ctx
	t.Cleanup(closeBrowser)
	p.do("show it as on a "+s.name, chromedp.EmulateViewport(s.width, s.height), chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
		_, err := chromedp.Call(ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
			Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: s.scheme}},
		})
		return err
	}))
	p.do("open "+url, chromedp.Navigate(url))
	t.Cleanup(p.noFaults)
	return p
}

// listen records exceptions and CSP violations. It ignores failed requests, because tests stop nodes.
func (p *page) listen(event any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch e := event.(type) {
	case *runtime.EventExceptionThrown:
		p.faults = append(p.faults, (&chromedp.ExceptionError{ExceptionDetails: e.ExceptionDetails}).Error())
	case *log.EventEntryAdded:
		if e.Entry.Source != log.EntrySourceNetwork {
			p.faults = append(p.faults, fmt.Sprintf("%s: %s", e.Entry.Source, e.Entry.Text))
		}
	}
}

func (p *page) noFaults() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, fault := range p.faults {
		p.t.Errorf("browser error: %s", fault)
	}
}

func (p *page) do(what string, steps ...chromedp.Action[chromedp.Void]) {
	p.t.Helper()
	if err := chromedp.Do(p.ctx, steps...); err != nil {
		p.t.Fatalf("%s: %v", what, err)
	}
}

// read evaluates a JavaScript expression.
func read[T any](p *page, expression string) T {
	p.t.Helper()
	value, err := chromedp.Run(p.ctx, chromedp.Evaluate[T](expression, chromedp.EvalAwaitPromise))
	if err != nil {
		p.t.Fatalf("%s: %v", expression, err)
	}
	return value
}

// goTo follows a link within the page.
func (p *page) goTo(address string) {
	p.t.Helper()
	read[string](p, "location.hash = "+quote(address))
}

// await waits until an expression is true.
func (p *page) await(what, expression string) {
	p.t.Helper()
	for deadline := time.Now().Add(timeout); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		if read[bool](p, "Boolean("+expression+")") {
			return
		}
	}
	p.t.Fatalf("not within %v: %s; the page has:\n%s", timeout, what, read[string](p, "document.body.innerText"))
}

// awaitText waits until a visible element contains text.
func (p *page) awaitText(selector, text string) {
	p.t.Helper()
	p.await(fmt.Sprintf("%q in %s", text, selector),
		fmt.Sprintf("[...document.querySelectorAll(%s)].some((e) => e.checkVisibility() && e.innerText.includes(%s))",
			quote(selector), quote(text)))
}

// press types keys. As in a real browser, a keydown that the page handles inserts no character.
func (p *page) press(keys string) {
	p.t.Helper()
	for _, r := range keys {
		events := kb.Encode(r)
		// A printable key is encoded as keydown, char and keyup. A separate char event would insert its text even if
		// the page handles the keydown, so move the text into the keydown.
		if len(events) == 3 { // the second is the char event
			events[0].Text = events[1].Text
			events[0].UnmodifiedText = events[1].UnmodifiedText
			events = []*input.DispatchKeyEventParams{events[0], events[2]}
		}
		for _, event := range events {
			p.do("press "+keys, chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
				_, err := chromedp.Call(ctx, input.DispatchKeyEvent, *event)
				return err
			}))
		}
	}
}

// aim is a JavaScript function that prepares a click. It returns the center of the first visible element that matches
// selector and contains text, or null.
//
// The page may change before the click arrives. So aim also installs a listener that sees the next click first, records
// in window.hit whether it has hit the element, and otherwise keeps it from reaching the page.
const aim = `((selector, text) => {
	const find = () => [...document.querySelectorAll(selector)].find((e) => e.checkVisibility() && e.innerText.includes(text));
	const found = find();
	if (!found) return null;
	window.hit = false;
	removeEventListener('click', window.checkHit, true);
	window.checkHit = (event) => {
		window.hit = Boolean(find()?.contains(event.target));
		if (window.hit) return;
		event.preventDefault();
		event.stopPropagation();
	};
	addEventListener('click', window.checkHit, {capture: true, once: true});
	found.scrollIntoView({block: 'nearest'});
	const {x, y, width, height} = found.getBoundingClientRect();
	return {X: x + width / 2, Y: y + height / 2};
})`

// click clicks the first visible element with a text, exactly once. It aims again if an update of
// the page moves or replaces the element before the mouse button is released.
func (p *page) click(selector, text string) {
	p.t.Helper()
	p.awaitText(selector, text)
	polltest.Eventually(p.t, timeout, fmt.Sprintf("a click hits %q in %s", text, selector), func() bool {
		at := read[*struct{ X, Y float64 }](p, fmt.Sprintf("%s(%s, %s)", aim, quote(selector), quote(text)))
		if at == nil {
			return false
		}
		p.do("click "+text, chromedp.MouseClickXY(at.X, at.Y))
		return read[bool](p, "window.hit")
	})
}

func quote(s string) string {
	text, err := json.Marshal(s)
	if err != nil {
		panic(err) // encoding a string cannot fail
	}
	return string(text)
}

// screenshot saves the viewport to path.
func (p *page) screenshot(path string) {
	p.t.Helper()
	image, err := chromedp.Run(p.ctx, chromedp.CaptureScreenshot())
	if err != nil {
		p.t.Fatal(err)
	}
	if err := os.WriteFile(path, image, 0o644); err != nil {
		p.t.Fatal(err)
	}
}

// capture saves a screenshot with this name, if the -screenshots flag is set.
func (p *page) capture(name string) {
	p.t.Helper()
	if *screenshots != "" {
		p.screenshot(filepath.Join(*screenshots, name+".png"))
	}
}

// text returns the text of the first element that matches selector.
func (p *page) text(selector string) string {
	p.t.Helper()
	return strings.TrimSpace(read[string](p, fmt.Sprintf("document.querySelector(%s)?.innerText ?? ''", quote(selector))))
}
