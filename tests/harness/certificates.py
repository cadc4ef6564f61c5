"""Creates a test CA and its certificates with openssl."""
import os
import ssl
import subprocess

ADDRESS = "subjectAltName=IP:127.0.0.1"
NEW_KEY = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]


def openssl(folder, *argv):
    subprocess.run(["openssl", *map(str, argv)], cwd=folder, check=True, capture_output=True, timeout=60)


def sign(folder, name, extension=ADDRESS, days=9):
    """Issues a new certificate `name` from the test CA and replaces any existing files, as a renewal does."""
    request = ["-keyout", f"{name}.key.new", "-out", f"{name}.csr", "-subj", f"/CN={name}", "-addext", extension]
    openssl(folder, "req", *NEW_KEY, *request)
    issuer = ["-CA", "ca.crt", "-CAkey", "ca.key", "-CAcreateserial", "-days", days, "-copy_extensions", "copy"]
    openssl(folder, "x509", "-req", "-in", f"{name}.csr", *issuer, "-out", f"{name}.crt.new")
    for suffix in ("crt", "key"):
        os.replace(folder / f"{name}.{suffix}.new", folder / f"{name}.{suffix}")


def create_ca(folder):
    """Creates ca.crt, and the certificates `server` and `client`."""
    # Python 3.13 rejects a CA without keyUsage.
    authority = ["-subj", "/CN=authority", "-addext", "keyUsage=critical,keyCertSign"]
    openssl(folder, "req", "-x509", *NEW_KEY, "-keyout", "ca.key", "-out", "ca.crt", "-days", 9, *authority)
    for name in ("server", "client"):
        sign(folder, name)


def client_context(folder, issuer=None):
    """Trusts the CA in `folder`, and presents the client certificate in the folder `issuer`, if given."""
    context = ssl.create_default_context(cafile=folder / "ca.crt")
    if issuer is not None:
        context.load_cert_chain(issuer / "client.crt", issuer / "client.key")
    return context
