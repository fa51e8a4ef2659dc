"""Runs web and mail servers on the given address, and appends what they receive to the file `received` as lines of JSON."""

import email
import email.policy
import json
import os
import ssl
import sys
import threading
from http.server import BaseHTTPRequestHandler
from socketserver import TCPServer

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

address = sys.argv[1]
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("receiver.crt", "receiver.key")


def record(**fields):
    with open("received", "a") as file:
        file.write(json.dumps(fields) + "\n")


class Hook(BaseHTTPRequestHandler):
    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        status = 503 if os.path.exists("down") else 307 if self.path.startswith("/moved") else 200
        if status == 200:
            record(path=self.path, authorization=self.headers["Authorization"], **body)
        self.send_response(status)
        self.send_header("Location", "/elsewhere")
        self.end_headers()
        self.wfile.write(b"SECRET response")


class Mailbox:
    async def handle_RCPT(self, server, session, envelope, recipient, options):
        if recipient.startswith("gone@"):
            return "550 No such user"
        envelope.rcpt_tos.append(recipient)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.default)
        record(to=envelope.rcpt_tos, greeting=session.host_name, subject=mail["Subject"], text=mail.get_content())
        return "250 OK"


def log_in(server, session, envelope, mechanism, data):
    return AuthResult(success=(data.login, data.password) == (b"ops", b"SECRET"), handled=False)


starttls = dict(tls_context=tls, require_starttls=True, authenticator=log_in, auth_required=True)
for port, options in [(8025, {}), (8465, dict(ssl_context=tls)), (8587, starttls)]:
    Controller(Mailbox(), hostname=address, port=port, server_hostname="mail", ready_timeout=60, **options).start()
TCPServer.allow_reuse_address = True
plain, secure = (TCPServer((address, port), Hook) for port in (8080, 8443))
secure.socket = tls.wrap_socket(secure.socket, server_side=True)
threading.Thread(target=secure.serve_forever).start()
print("ready", flush=True)
plain.serve_forever()
