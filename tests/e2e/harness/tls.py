"""Certificates for the gateways, made with the `openssl` command."""

import subprocess


def _new_certificate(certificate, key, name, *args):
    command = ["openssl", "req", "-x509", "-days", "2", "-nodes", "-subj", f"/CN={name}"]
    command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    subprocess.run([*command, "-out", certificate, "-keyout", key, *args], check=True)


def new_authority(directory):
    """Writes ca.pem and ca.key, and returns the path of the first."""
    usage = ["-addext", "keyUsage=critical,keyCertSign"]
    _new_certificate(directory / "ca.pem", directory / "ca.key", "test CA", *usage)
    return directory / "ca.pem"


def new_server_certificate(directory, addresses=("127.0.0.1",)):
    """Writes or replaces tls.pem and tls.key, signed by the directory's CA. Returns both paths."""
    paths = directory / "tls.pem", directory / "tls.key"
    _new_certificate(
        *paths,
        "localhost",
        *["-CA", directory / "ca.pem", "-CAkey", directory / "ca.key"],
        *["-addext", "basicConstraints=critical,CA:FALSE"],
        *["-addext", "subjectAltName=DNS:localhost" + "".join(f",IP:{it}" for it in addresses)],
    )
    return paths
