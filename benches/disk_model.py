"""Serves an image through FUSE as slowly as a hard disk would. `hard_disk.py` starts it.

Usage: disk_model.py DIRECTORY MOUNT_POINT

The mount has the one file `disk`, whose content is DIRECTORY/image. Each request is appended to
DIRECTORY/trace. While DIRECTORY/instant exists, requests take no time and are not traced.
"""

import os
import stat
import struct
import sys
import time
from pathlib import Path

SEEK_SECONDS = 0.008
BYTES_PER_SECOND = 200 << 20
# The head passes over a gap of up to this size at the transfer rate, without a seek.
GAP_BYTES_MAX = 256 << 10
# The start on the monotonic clock, the seconds, the seeks, the bytes read and the bytes written.
TRACE_RECORD = struct.Struct("ddIII")


class Model:
    """The operations of the file system. One thread calls them, in the order of arrival."""

    use_ns = True

    def __init__(self, directory):
        self._image = os.open(directory / "image", os.O_RDWR)
        self._trace = (directory / "trace").open("ab", buffering=0)
        self._instant = directory / "instant"
        self._head = None  # The offset at which the last request ended.

    def getattr(self, path, _handle=None):
        if path == "/":
            return {"st_mode": stat.S_IFDIR | 0o700, "st_nlink": 2}
        return {"st_mode": stat.S_IFREG | 0o600, "st_nlink": 1, "st_size": os.fstat(self._image).st_size}

    def read(self, _path, size, offset, _handle):
        start = time.monotonic()
        data = os.pread(self._image, size, offset)
        self._wait(start, offset, read=size)
        return data

    def write(self, _path, data, offset, _handle):
        start = time.monotonic()
        size = os.pwrite(self._image, data, offset)
        self._wait(start, offset, written=size)
        return size

    def fsync(self, _path, _data_only, _handle):
        """The platter turns on during a flush, so the next request pays for a seek."""
        self._head = None
        return 0

    def _wait(self, start, offset, read=0, written=0):
        if self._instant.exists():
            return
        end = offset + read + written
        seeks = self._head is None or not 0 <= offset - self._head <= GAP_BYTES_MAX
        if seeks:
            seconds = SEEK_SECONDS + (end - offset) / BYTES_PER_SECOND
        else:
            seconds = (end - self._head) / BYTES_PER_SECOND
        self._head = end
        self._trace.write(TRACE_RECORD.pack(start, seconds, seeks, read, written))
        time.sleep(max(0, start + seconds - time.monotonic()))


if __name__ == "__main__":
    import mfusepy

    # `direct_io` keeps the image out of the page cache, which would act as the disk's own cache.
    mfusepy.FUSE(Model(Path(sys.argv[1])), sys.argv[2], foreground=True, nothreads=True, direct_io=True)
