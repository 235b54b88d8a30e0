"""System calls that Python lacks, and checks of their errors."""

import contextlib
import ctypes
import errno
import os

RENAME_NOREPLACE = 1
RENAME_EXCHANGE = 2

_AT_FDCWD = -100
_libc = ctypes.CDLL(None, use_errno=True)


def _check(result):
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result


def renameat2(source, target, flags):
    _check(_libc.renameat2(_AT_FDCWD, os.fsencode(source), _AT_FDCWD, os.fsencode(target), flags))


def fallocate(fd, mode, offset, length):
    _check(_libc.fallocate64(fd, mode, ctypes.c_int64(offset), ctypes.c_int64(length)))


def copy_file_range(source, target, count, source_offset=None, target_offset=None):
    """conda-forge builds Python for a C library that lacks this call."""
    start, to = (
        None if it is None else ctypes.byref(ctypes.c_int64(it)) for it in (source_offset, target_offset)
    )
    return _check(_libc.copy_file_range(source, start, target, to, ctypes.c_size_t(count), 0))


def errno_of(call, *args, **kwargs):
    """Makes a call that must fail, and returns the name of its error, such as "ENOENT"."""
    try:
        result = call(*args, **kwargs)
    except OSError as error:
        # Linux has two names for this number.
        return "EOPNOTSUPP" if error.errno == errno.EOPNOTSUPP else errno.errorcode[error.errno]
    raise AssertionError(f"the call succeeded: {repr(result)[:200]}")


@contextlib.contextmanager
def opened(path, flags, mode=0o644):
    """Yields a file descriptor, and closes it at the end."""
    fd = os.open(path, flags, mode)
    try:
        yield fd
    finally:
        os.close(fd)
