"""MinIO. It syncs each file by default. Six drives with three parity drives store each byte twice."""

import shutil

from e2e.harness import provide, stores, tls
from network import HOSTS, address

from .system import ACCESS_KEY, SECRET_KEY, Rclone, System


class Minio(System):
    title = "MinIO"
    conda_package = stores.MINIO
    scheme = "http"

    def start(self):
        drives = [
            f"{self.scheme}://{address(host)}:9000{self.dir}/{host}/drive{n}"
            for host in HOSTS
            for n in (1, 2)
        ]
        for host in HOSTS:
            self.serve(
                host,
                host,
                f"minio server --address {address(host)}:9000 {' '.join(drives)}",
                MINIO_ROOT_USER=ACCESS_KEY,
                MINIO_ROOT_PASSWORD=SECRET_KEY,
                MINIO_CI_CD="1",  # Allows drives on the root file system.
                MINIO_BROWSER="off",
                MINIO_UPDATE="off",
            )

    def client(self):
        return Rclone(self, f"{address(1)}:9000", scheme=self.scheme)


class MinioWithTls(Minio):
    """Encrypts the traffic of the client and that between the hosts."""

    title = "MinIO with TLS"
    scheme = "https"

    def start(self):
        provide("need", "openssl", "openssl")
        authority = tls.new_authority(self.dir)
        certificate, key = tls.new_server_certificate(self.dir, map(address, HOSTS))
        # MinIO looks for these names in its home directory.
        directory = self.dir / ".minio/certs"
        (directory / "CAs").mkdir(parents=True)
        shutil.copy(authority, directory / "CAs")
        certificate.rename(directory / "public.crt")
        key.rename(directory / "private.key")
        self.env["RCLONE_CA_CERT"] = str(authority)
        super().start()
