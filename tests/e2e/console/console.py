"""The console in one browser tab, and the steps that many tests take in it."""

from urllib.parse import quote

from playwright.sync_api import expect

# Generous, because test machines are busy.
TIMEOUT_MS = 60_000


class Console:
    def __init__(self, page, origin):
        self.page = page
        self.origin = origin
        self.requests = []  # The URL of each request of the page.
        self.problems = []  # Uncaught errors, violations of the policy, and alert() calls.
        page.set_default_timeout(TIMEOUT_MS)
        page.on("request", lambda request: self.requests.append(request.url))
        page.on("pageerror", lambda error: self.problems.append(error.stack))
        page.on("dialog", lambda dialog: (self.problems.append(dialog.message), dialog.accept()))
        page.on("console", self._on_message)
        self.health = page.get_by_role("status", name="Health")
        self.details = page.get_by_role("complementary", name="Details")
        self.dialog = page.get_by_role("dialog")
        self.uploads = page.get_by_role("region", name="Uploads")
        self.list = page.get_by_role("listbox", name="Entries")
        self.names = self.list.locator(".row > span.cut")

    def _on_message(self, message):
        # The browser logs each failed request. Many of those are expected.
        if message.type == "error" and not message.text.startswith("Failed to load resource"):
            self.problems.append(message.text)

    def check(self):
        """Fails if a script has failed or was injected, or a request has left the origin."""
        assert self.problems == []
        assert [url for url in self.requests if not url.startswith((self.origin, "data:"))] == []

    def submit_key(self, key):
        self.page.get_by_label("Access key").fill(key.access_key)
        self.page.get_by_label("Secret key").fill(key.secret_key)
        self.button("Sign in").click()

    def sign_in(self, key):
        self.submit_key(key)
        expect(self.button("Sign out")).to_be_visible()

    def go(self, view):
        self.page.get_by_role("navigation", name="Views").get_by_role("link", name=view).click()
        expect(self.page.get_by_role("heading", level=1)).to_have_text(view)

    def browse(self, path):
        self.page.goto(f"{self.origin}/#/files{quote(path)}")
        expect(self.page.get_by_text("Live", exact=True)).to_be_visible()

    def select(self, name):
        self.list.get_by_text(name, exact=True).click()
        expect(self.details.get_by_role("heading", level=2)).to_have_text(name)

    def button(self, name, within=None):
        return (within or self.page).get_by_role("button", name=name, exact=True)

    def alert(self, text):
        return self.page.get_by_role("alert").filter(has_text=text)

    def upload(self, name, content):
        with self.page.expect_file_chooser() as chooser:
            self.button("Upload").click()
        chooser.value.set_files({"name": name, "mimeType": "text/plain", "buffer": content})

    def drop(self, *paths):
        """Drags local files and directories onto the list, as from a file manager."""
        box = self.list.bounding_box()
        data = {"items": [], "files": list(map(str, paths)), "dragOperationsMask": 1}
        devtools = self.page.context.new_cdp_session(self.page)
        for step in ("dragEnter", "dragOver", "drop"):
            event = {"type": step, "x": box["x"] + 50, "y": box["y"] + 50, "data": data}
            devtools.send("Input.dispatchDragEvent", event)

    def download(self, button):
        with self.page.expect_download() as download:
            self.button(button, self.details).click()
        return download.value
