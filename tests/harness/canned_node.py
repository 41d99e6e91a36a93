"""A stand-in for a node, for tests of the commands that ask one."""

import contextlib
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

from connectors.embedded.host import LOOPBACK


class CannedNode(HTTPServer):
    """Answers all requests alike, and keeps the tokens that it was shown."""

    def __init__(self, status: int, body: bytes) -> None:
        tokens: list[str | None] = []

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                tokens.append(self.headers["Authorization"])
                self.send_response(status)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        super().__init__((LOOPBACK, 0), Handler)
        self.tokens = tokens
        self.url = f"http://{LOOPBACK}:{self.server_port}"

    @contextlib.contextmanager
    def answering(self):
        """Answer during the block; outside of it the node only takes connections."""
        thread = threading.Thread(target=self.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield
        finally:
            self.shutdown()
            thread.join()
