"""Controls a page in headless Chromium through the DevTools protocol."""
import base64
import json
import os
import pathlib
import re
import shutil
import signal

import websocket

from .preload import no_netlink
from .process import Process, WaitTimeout, wait_until

START_TIMEOUT_S = 60
KEY_CODES = {"Tab": 9, "Enter": 13, "Escape": 27, "End": 35, "ArrowLeft": 37, "ArrowRight": 39, "ArrowDown": 40}
FILES_KIB_MAX = 360  # The limit for Page.file_bytes() after a visit to every screen.
LOADED_BYTES_SCRIPT = (
    "[...performance.getEntriesByType('navigation'), ...performance.getEntriesByType('resource')]"
    ".filter(e => e.name.includes('/ui/') && !e.name.endsWith('/dygraphs.js'))"
    ".reduce((sum, e) => sum + e.decodedBodySize, 0)"
)
# JavaScript that lists visible text whose WCAG 2 contrast ratio is below 4.5 in either theme. The script uses a canvas
# to parse CSS colors and to blend the background layers.
LOW_CONTRAST_SCRIPT = """(() => {
  const pen = new OffscreenCanvas(1, 1).getContext('2d', { willReadFrequently: true }), known = new Map(), faint = [], root = document.documentElement;
  const light = layers => {
    if (!known.has(`${layers}`)) {
      for (const colour of ['#fff', ...layers]) { pen.fillStyle = colour; pen.fillRect(0, 0, 1, 1); }
      const [r, g, b] = [...pen.getImageData(0, 0, 1, 1).data].map(v => v / 255).map(v => v <= .04045 ? v / 12.92 : ((v + .055) / 1.055) ** 2.4);
      known.set(`${layers}`, .2126 * r + .7152 * g + .0722 * b + .05);
    }
    return known.get(`${layers}`);
  };
  const below = e => e ? [...below(e.parentElement), getComputedStyle(e).backgroundColor] : [];
  const texts = [...document.body.querySelectorAll('*')].filter(e => [...e.childNodes].some(n => n.nodeType === 3 && n.data.trim())
    && e.checkVisibility({ visibilityProperty: true }) && !e.closest('textarea, option, :disabled'));
  for (const theme of ['dark', 'light']) {
    root.dataset.theme = theme;
    for (const animation of document.getAnimations()) if (animation instanceof CSSTransition) animation.finish();
    for (const e of texts) {
      const layers = below(e), ratio = light([...layers, getComputedStyle(e).color]) / light(layers), contrast = Math.max(ratio, 1 / ratio);
      if (contrast < 4.5) faint.push(`${theme} ${contrast.toFixed(2)} ${e.localName}.${e.className}: ${e.textContent.slice(0, 30)}`);
    }
  }
  delete root.dataset.theme;
  return texts.length > 10 ? faint : ['hardly any text'];
})()"""


def _connect(url):
    """Opens a WebSocket. Skips the library's slow UTF-8 validation, because decoding also detects invalid UTF-8."""
    return websocket.create_connection(url, timeout=START_TIMEOUT_S, suppress_origin=True, skip_utf8_validation=True)


class Page:
    """A browser page, used as a context manager. JavaScript errors and content security policy violations are collected
    in `problems`."""

    def __init__(self, folder, width=1440, height=900):
        path = shutil.which("chromium-headless-shell") or "/usr/bin/chromium-headless-shell"
        self.process = Process(
            "browser",
            [
                path,
                "--headless",
                "--no-sandbox",
                "--disable-gpu",
                "--hide-scrollbars",
                "--remote-debugging-port=0",
                f"--user-data-dir={folder}/browser",
                f"--window-size={width},{height}",
                "about:blank",
            ],
            folder,
            env=no_netlink(),
        )
        self.problems = []
        self.requests = []
        self._calls = 0
        self._socket = None

    def __enter__(self):
        self.process.start()
        line = self.process.wait_line("DevTools listening on ws://", START_TIMEOUT_S)
        url = re.search(r"ws://\S+", line)[0]
        self._socket = _connect(url)
        target = next(t for t in self("Target.getTargets")["targetInfos"] if t["type"] == "page")
        self._socket.close()
        self._socket = _connect(re.sub(r"/browser/.*", f"/page/{target['targetId']}", url))
        for domain in ("Page", "Runtime", "Log", "Network"):
            self(f"{domain}.enable")
        return self

    def __exit__(self, *_):
        self._socket.close()
        # Kill the whole process group, because the child is only a wrapper script.
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.stop()

    def __call__(self, method, **parameters):
        """Calls a DevTools method and returns its result. Records any events that arrive before the response."""
        self._calls += 1
        self._socket.send(json.dumps({"id": self._calls, "method": method, "params": parameters}))
        while True:
            message = json.loads(self._socket.recv())
            if message.get("id") == self._calls:
                if re.search(r"navigated|context", message.get("error", {}).get("message", "")):
                    # wait_until() retries after a ConnectionError.
                    raise ConnectionError(f"{method}: the page is navigating: {message['error']}")
                assert "error" not in message, (method, message["error"])
                return message["result"]
            self._record_event(message)

    def _record_event(self, message):
        if (
            message["method"] == "Runtime.exceptionThrown"
            or message["method"] == "Log.entryAdded"
            and message["params"]["entry"]["level"] == "error"
        ):
            self.problems.append(message["params"])
        elif message["method"] == "Network.requestWillBeSent":
            self.requests.append(message["params"]["request"]["url"])

    def open(self, url):
        wait_until(lambda: "errorText" not in self("Page.navigate", url=url), 30, f"{url} to open")

    def run(self, script):
        """Evaluates a JavaScript expression and returns its value. Promises are awaited."""
        response = self("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in response, response["exceptionDetails"]
        return response["result"].get("value")

    def text(self, selector="body"):
        """Returns the visible text of the first matching element, or "" if no element matches."""
        return self.run(f"document.querySelector({json.dumps(selector)})?.innerText || ''")

    def texts(self, selector):
        """Returns the text of every matching element."""
        return self.run(f"[...document.querySelectorAll({json.dumps(selector)})].map(e => e.textContent.trim())")

    def click(self, selector):
        """Waits until the element is enabled and nothing covers it, and clicks it."""
        self._use(selector, "e.click();")

    def fill(self, selector, value):
        """Sets the value of an input, or waits for an option and selects it."""
        self._use(
            selector,
            f"""e.value = {json.dumps(value)};
            if (e.value !== {json.dumps(value)}) return false;
            for (const type of ['input', 'change']) e.dispatchEvent(new Event(type, {{bubbles: true}}));""",
        )

    def press(self, *keys):
        """Presses keys, which are characters or names such as "Enter"."""
        for key in keys:
            text = {"text": key} if len(key) == 1 else {"text": "\r"} if key == "Enter" else {}
            self("Input.dispatchKeyEvent", type="keyDown", key=key, windowsVirtualKeyCode=KEY_CODES.get(key, 0), **text)
            self("Input.dispatchKeyEvent", type="keyUp", key=key)

    def _use(self, selector, action):
        script = f"""(e => {{
            if (!e || e.disabled) return false;
            e.scrollIntoView({{block: 'center'}});
            const {{ x, y, width, height }} = e.getBoundingClientRect();
            if (!e.contains(document.elementFromPoint(x + width / 2, y + height / 2))) return false;
            {action}
            return true;
        }})(document.querySelector({json.dumps(selector)}))"""
        wait_until(lambda: self.run(script), 120, f"{selector} to be usable")

    def wait_text(self, part, selector="body", timeout=120):
        def shown():
            seen[:] = [self.text(selector)]
            return part in seen[0] and seen[0]

        seen = [""]
        try:
            return wait_until(shown, timeout, f"{part!r} on the page")
        except WaitTimeout as timeout_:
            raise WaitTimeout(f"{timeout_}\npage text: {self.text()[:500]!r}\nproblems: {self.problems[:3]}") from None

    def low_contrast_texts(self):
        return self.run(LOW_CONTRAST_SCRIPT)

    def file_bytes(self):
        """Returns the total uncompressed size of the dashboard files loaded so far, without the chart library."""
        return self.run(LOADED_BYTES_SCRIPT)

    def screenshot(self, path):
        path.write_bytes(base64.b64decode(self("Page.captureScreenshot", format="png")["data"]))

    def review(self, name):
        """Saves a screenshot in each theme to the directory PERUN_SCREENSHOTS, if that variable is set."""
        folder = os.environ.get("PERUN_SCREENSHOTS")
        for theme in ("dark", "light") if folder else ():
            self("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": theme}])
            self.run("scrollTo(0, 0); new Promise(done => setTimeout(done, 400))")
            self.screenshot(pathlib.Path(folder, f"{name}-{theme}.png"))
