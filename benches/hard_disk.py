"""Emulated hard disks: ext4 on a loop device whose file `disk_model.py` serves. Needs root and FUSE."""

import collections
import contextlib
import functools
import os
import shutil
import tempfile
import time
from pathlib import Path

import disk_model
from e2e.harness import provide, run, running, until

# The image is a sparse file in memory.
DISK_BYTES = 64 << 30
# Linux's default for a disk. That of a loop device varies.
READ_AHEAD_KIB = 128
# A server has ended the work that follows its replies once its disks are idle for this long.
IDLE_SECONDS = 0.5

Request = collections.namedtuple("Request", "start seconds seeks read written")


@functools.cache
def _python():
    """Installs what a disk needs, and returns an interpreter that has the FUSE library."""
    provide("need", "fusermount3", "fuse3")
    provide("need", "mkfs.ext4", "e2fsprogs")
    provide("need_python", "base", "fuse")
    return shutil.which("python3")


class HardDisk:
    """An empty file system at `path`, until the end of the `Bench`. It is slow only within a `Usage`."""

    def __init__(self, bench):
        assert os.geteuid() == 0, "loop devices need root"
        python = _python()
        self._dir = Path(tempfile.mkdtemp(dir=bench.memory))
        self.path = self._dir / "ext4"
        self.set_instant(True)
        self._format()
        served = self._dir / "fuse"
        served.mkdir()
        self.path.mkdir()
        log = self._dir / "log"
        bench.callback(run, "umount", "--lazy", served, status=None)
        # In a session of its own, the model outlives a Ctrl-C and serves the writes of the unmount.
        command = ["setsid", python, disk_model.__file__, self._dir, served]
        model = bench.enter_context(running(*command, log=log, env={"FUSE_LIBRARY_NAME": "fuse3"}))
        until(lambda: model.poll() is not None or os.path.ismount(served), "a disk", interval=0.02)
        assert model.poll() is None, log.read_text()
        # The unmount also frees the loop device. The options keep ext4 from working in the background.
        bench.callback(run, "umount", "--lazy", self.path, status=None)
        options = "loop,noatime,noinit_itable,no_prefetch_block_bitmaps"
        run("mount", "-t", "ext4", "-o", options, served / "disk", self.path)
        (self.path / "lost+found").rmdir()
        device = self.path.stat().st_dev
        read_ahead = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/queue/read_ahead_kb")
        bench.callback(read_ahead.write_text, read_ahead.read_text())
        read_ahead.write_text(str(READ_AHEAD_KIB))

    def _format(self):
        """Leaves the inode tables and the journal unwritten, so that they take no memory."""
        image = self._dir / "image"
        image.touch()
        os.truncate(image, DISK_BYTES)
        lazy = "lazy_itable_init=1,lazy_journal_init=1,nodiscard"
        run("mkfs.ext4", "-q", "-T", "largefile", "-O", "^resize_inode", "-E", lazy, image)

    def set_instant(self, is_instant):
        if is_instant:
            (self._dir / "instant").touch()
        else:
            (self._dir / "instant").unlink()

    def requests(self, since):
        """Returns the requests that have started since a time on the monotonic clock."""
        trace = (self._dir / "trace").read_bytes()
        whole = len(trace) - len(trace) % disk_model.TRACE_RECORD.size
        return [Request(*it) for it in disk_model.TRACE_RECORD.iter_unpack(trace[:whole]) if it[0] >= since]

    def evict(self):
        """Drops the contents of all files from the page cache. Inodes and directories stay."""
        for path in self.path.rglob("*"):
            with contextlib.suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def used_bytes(self):
        """Returns the space that the files occupy."""
        return sum(path.stat().st_blocks * 512 for path in self.path.rglob("*") if path.is_file())


def sync(disks):
    run("sync", "--file-system", *(disk.path for disk in disks))


class Usage:
    """What disks do in a `with` block, during which they take their time. `cold` empties the page cache."""

    def __init__(self, disks, cold=False):
        self._disks = disks
        self._cold = cold
        self._end = float("inf")

    def __enter__(self):
        sync(self._disks)
        for disk in self._disks:
            if self._cold:
                disk.evict()
            disk.set_instant(False)
        self._start = time.monotonic()
        return self

    def __exit__(self, *exception):
        self._end = time.monotonic()
        for disk in self._disks:
            disk.set_instant(True)

    def finish_writes(self):
        """Waits for the writes that a server has left to the background or to the kernel."""

        def is_idle():
            since = time.monotonic() - IDLE_SECONDS
            return not any(disk.requests(since) for disk in self._disks)

        until(is_idle, "the disks are idle", interval=0.2)
        sync(self._disks)

    def total(self, field, disks=None):
        """Returns the sum of a field of `Request`, by default over all disks."""
        return sum(getattr(request, field) for request in self._requests(disks))

    def disks_busy(self, field, disks=None):
        """Returns how many disks are busy while one of them is, on average over their busy time.

        `field` selects the requests: "read" or "written".
        """
        requests = [request for request in self._requests(disks) if getattr(request, field)]
        changes = []
        for request in requests:
            changes += [(request.start, 1), (request.start + request.seconds, -1)]
        busy = 0
        previous = 0
        weighted_seconds = 0
        for moment, change in sorted(changes):
            weighted_seconds += busy * busy * (moment - previous)
            busy += change
            previous = moment
        return weighted_seconds / sum(request.seconds for request in requests)

    def _requests(self, disks):
        requests = (request for disk in disks or self._disks for request in disk.requests(self._start))
        return [request for request in requests if request.start < self._end]
