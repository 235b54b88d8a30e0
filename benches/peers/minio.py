"""MinIO. It syncs each file by default. Six drives with three parity drives store each byte twice."""

from network import HOSTS, address

from .system import ACCESS_KEY, SECRET_KEY, Rclone, System


class Minio(System):
    title = "MinIO"
    conda_package = "minio-server=2025.01.20.14.49.07"

    def start(self):
        drives = [f"http://{address(host)}:9000{self.dir}/{host}/drive{n}" for host in HOSTS for n in (1, 2)]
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
        return Rclone(self, f"{address(1)}:9000")
