"""A web server with a thread for each job, on the port in its argument."""

import select
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import job


class Jobs(BaseHTTPRequestHandler):
    def is_told(self, seconds):
        return select.select([self.connection], [], [], seconds)[0]

    def do_POST(self):
        name = self.rfile.read(int(self.headers["Content-Length"])).decode()
        attempt, token = self.headers["Waybill-Attempt"], self.headers["Waybill-Delivery"]
        try:
            job.run(name, attempt, token, self.is_told)
            self.send_response(204)
            self.end_headers()
        except Exception as error:
            self.send_error(500, repr(error))


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Jobs).serve_forever()
