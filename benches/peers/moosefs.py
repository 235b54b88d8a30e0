"""MooseFS with three copies and its default settings, which sync nothing. Host 1 runs the only master."""

import shutil

from e2e.harness import until
from network import CLIENT, HOSTS, address

from .system import START_SECONDS, System


class MooseFs(System):
    title = "MooseFS"
    debian_packages = {
        "mfsmaster": "moosefs-master",
        "mfschunkserver": "moosefs-chunkserver",
        "mfsmount": "moosefs-client",
    }

    def start(self):
        exports = self.dir / "exports"
        exports.write_text("* / rw,alldirs,admin,maproot=0:0\n")
        self._configure("master", EXPORTS_FILENAME=exports)
        shutil.copy("/var/lib/mfs/metadata.mfs.empty", self.dir / "master/metadata.mfs")
        self.serve("master", 1, "mfsmaster -f -c master.cfg")
        until(lambda: ":9421" in self.run(1, "ss -ltn").stdout, "the master listens")
        for host in HOSTS:
            disks = self.dir / f"disks{host}"
            disks.write_text(f"{self.dir}/chunks{host}\n")
            (self.dir / f"chunks{host}").mkdir()
            self._configure(f"server{host}", MASTER_HOST=address(1), HDD_CONF_FILENAME=disks)
            self.serve(host, host, f"mfschunkserver -f -c server{host}.cfg")
        with self.mounted() as path:
            self.run(CLIENT, f"mfssetgoal 3 {path}")
            until(lambda: self._copies_of_a_new_file(path) == 3, "three copies", START_SECONDS, interval=0.5)

    def mount_command(self, path):
        return f"mfsmount -f -H {address(1)} -o mfsnice=0 {path}"

    def _configure(self, name, **settings):
        (self.dir / name).mkdir()
        # By default the servers would take priority over the client, which shares their cores.
        settings |= {
            "DATA_PATH": self.dir / name,
            "WORKING_USER": "root",
            "WORKING_GROUP": "root",
            "NICE_LEVEL": 0,
        }
        (self.dir / f"{name}.cfg").write_text(
            "".join(f"{key} = {value}\n" for key, value in settings.items())
        )

    def _copies_of_a_new_file(self, path):
        self.run(CLIENT, f"dd if=/dev/zero of={path}/probe count=1 conv=fsync", status=None)
        return self.run(CLIENT, f"mfsfileinfo {path}/probe").stdout.count("copy ")
