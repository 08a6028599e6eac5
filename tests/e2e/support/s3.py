"""An S3 server on loopback, and a proxy that gives it the faults and habits of other stores."""

import contextlib
import http.client
import json
import os
import random
import subprocess
import sys
import threading
import warnings
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import boto3
import botocore.config
import botocore.exceptions

from conftest import PATIENCE, eventually
from pages import ROOT

KEY, SECRET, REGION = "backup", "backup-secret", "us-east-1"


def server_command(folder, host, port):
    done = subprocess.run([ROOT / "scripts/prepare-seaweedfs"], stdout=subprocess.PIPE, text=True)
    if done.returncode == 3 and os.environ.get("CI") != "true":
        warnings.warn("without micromamba there is no SeaweedFS: moto's S3 server stands in", stacklevel=1)
        return [sys.executable, "-m", "moto.server", "--host", host, "--port", str(port)]
    assert done.returncode == 0, "scripts/prepare-seaweedfs could not install SeaweedFS"
    user = {"name": KEY, "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin"]}
    (folder / "users.json").write_text(json.dumps({"identities": [user]}))
    options = f"""
        -dir=. -ip={host} -ip.bind={host} -master.telemetry=false -master.peers=none -master.port={port + 1}
        -master.volumeSizeLimitMB=64 -volume.port={port + 2} -volume.max=64 -volume.minFreeSpace=0
        -filer.port={port + 3} -filer.localSocket=filer.sock
        -s3 -s3.port={port} -s3.port.iceberg=0 -s3.localSocket=s3.sock -s3.config=users.json
    """
    return [done.stdout.strip(), "server", *options.split()]


@contextlib.contextmanager
def server(folder):
    """The address of a server with the bucket `backups`."""
    host, port = f"127.{random.randrange(1, 255)}.{random.randrange(255)}.1", random.randrange(10_000, 11_000)
    keys = {"aws_access_key_id": KEY, "aws_secret_access_key": SECRET, "region_name": REGION}
    config = botocore.config.Config(retries={"total_max_attempts": 1}, defaults_mode="legacy")
    client = boto3.client("s3", endpoint_url=f"http://{host}:{port}", config=config, **keys)

    def is_ready():
        assert process.poll() is None, (folder / "log").read_text()
        with contextlib.suppress(botocore.exceptions.ClientError, botocore.exceptions.BotoCoreError):
            if not client.list_buckets().get("Buckets"):
                client.create_bucket(Bucket="backups")
            return client.put_object(Bucket="backups", Key="ready", Body=b"x" * 9999)

    command, options = server_command(folder, host, port), {"cwd": folder, "env": {"HOME": str(folder)}}
    with open(folder / "log", "w") as log, subprocess.Popen(command, stdout=log, stderr=log, **options) as process:
        try:
            eventually(is_ready)
            yield host, port
        finally:
            process.kill()
            # No option of SeaweedFS moves these.
            for number, part in enumerate(["s3", "master", "volume", "filer"], port + 10_000):
                Path(f"/tmp/seaweedfs-{part}-grpc-{number}.sock").unlink(missing_ok=True)


def refusal(status, code, message=""):
    return status, [], f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode()


class Request(BaseHTTPRequestHandler):
    def forward(self):
        """The status, the headers and the body of the server's answer."""
        with contextlib.closing(http.client.HTTPConnection(*self.server.behind, timeout=PATIENCE)) as connection:
            connection.request(self.command, self.path, self.body or None, dict(self.headers))
            answer = connection.getresponse()
            return answer.status, answer.getheaders(), answer.read()

    def answer(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if answer := self.server.answer(self):
            status, headers, body = answer
            self.send_response_only(status)
            for name, value in headers:
                if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                    self.send_header(name, value)
            self.send_header("Content-Length", len(body))
            self.end_headers()
            self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = answer


@contextlib.contextmanager
def proxy(behind, answer, tls=None):
    """Its URL. `answer` gets each Request, and returns what `forward` does, or None to close the connection."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Request) as listener:
        listener.behind, listener.answer = behind, answer
        if tls:
            listener.socket = tls.wrap_socket(listener.socket, server_side=True)
        threading.Thread(target=listener.serve_forever, args=[0.02]).start()
        try:
            yield f"{'https' if tls else 'http'}://127.0.0.1:{listener.server_port}"
        finally:
            listener.shutdown()
