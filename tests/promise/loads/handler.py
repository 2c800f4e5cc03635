"""A web handler on the port of its argument. It answers a job with the status in the job's body."""

import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        status = int(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()
        Path(f"answered-{status}").touch()


server = ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler)
Path("listening").touch()
server.serve_forever()
