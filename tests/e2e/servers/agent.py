"""Runs in a guest. For each connection, calls one pickled function and sends back its result or error."""

import pickle
import socketserver

PORT = 7000
READY = "the agent is listening"


class Call(socketserver.StreamRequestHandler):
    def handle(self):
        function, args, options = pickle.load(self.rfile)
        try:
            outcome = function(*args, **options), None
        except Exception as error:
            outcome = None, error
        self.wfile.write(pickle.dumps(outcome))


if __name__ == "__main__":
    server = socketserver.ThreadingTCPServer(("", PORT), Call)
    print(READY, flush=True)
    server.serve_forever()
