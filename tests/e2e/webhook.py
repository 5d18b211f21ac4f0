"""A webhook on loopback that appends each request to a file, as a line of JSON: webhook.py PORT FILE"""

import json
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        refuses = self.path.startswith("/refuse")
        if not refuses:
            with open(sys.argv[2], "a") as file:
                print(json.dumps({"path": self.path, "headers": {name.lower(): value for name, value in self.headers.items()}, "body": body}), file=file)
        self.send_response(500 if refuses else 200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
