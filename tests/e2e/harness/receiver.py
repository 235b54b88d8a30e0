"""The server behind a webhook."""

import http.server
import json
import threading
import urllib.parse

from .checks import until


class Receiver:
    """Records the events that it accepts. `status` is what it responds; None: it hangs."""

    def __init__(self, cluster, name, token=None):
        self.events, self.requests, self.status = [], [], 200
        self.arn = f"arn:dfs:sqs::{name}:webhook"
        self._closed = threading.Event()
        receiver = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self):
                body = json.loads(self.rfile.read(int(self.headers["content-length"])))
                status = receiver.status
                receiver.requests.append((self.path, self.headers["authorization"]))
                if status is None:
                    receiver._closed.wait()
                    return
                if status == 200:
                    receiver.events.append(Event(body))
                self.send_response(status)
                self.send_header("location", "/elsewhere")
                self.send_header("content-length", "0")
                self.end_headers()

            def log_message(self, *_):
                pass

        class Server(http.server.ThreadingHTTPServer):
            request_queue_size = 128

            def handle_error(self, *_):
                """A killed node resets its connections."""

        self._server = Server(("127.0.0.1", 0), Handler)
        threading.Thread(target=self._server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{self._server.server_port}/secret-path"
        flags = ["--token-file", "-"] if token else []
        cluster.dfs("webhook", "set", name, url, *flags, input=(token or "").encode())

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self._closed.set()
        self._server.shutdown()
        self._server.server_close()

    def subscribe(self, s3, bucket, *events, **filters):
        rule = {
            "Id": "rule",
            "QueueArn": self.arn,
            "Events": list(events) or ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"],
        }
        if filters:
            rule["Filter"] = {"Key": {"FilterRules": [{"Name": k, "Value": v} for k, v in filters.items()]}}
        s3.put_bucket_notification_configuration(
            Bucket=bucket, NotificationConfiguration={"QueueConfigurations": [rule]}
        )
        return rule

    def take(self, count):
        """Waits for this many events, and returns and forgets all, in the order of their sequencers."""
        until(lambda: len(self.events) >= count, f"{count} events arrive")
        events, self.events = self.events, []
        return sorted(events, key=lambda it: it.object["sequencer"])


class Event:
    def __init__(self, body):
        (self.record,) = body["Records"]
        self.object = self.record["s3"]["object"]
        self.key = urllib.parse.unquote_plus(self.object["key"])
        self.name = self.record["eventName"].rsplit(":", 1)[1]
        assert (body["EventName"], body["Key"].split("/", 1)[1]) == (self.record["eventName"], self.key)

    def __repr__(self):
        return f"{self.name} {self.key}"
