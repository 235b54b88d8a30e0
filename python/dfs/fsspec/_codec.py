"""Compresses what a writer writes. A codec alone would not close, and so not commit, its file."""

import io


class Compressor:
    """A sink that passes its content through a codec to another sink."""

    def __init__(self, sink, codec):
        self._sink = sink
        self._output = _Output()
        self._codec = codec(self._output, mode="w")

    def write(self, data):
        self._codec.write(data)
        self._sink.write(self._output.take())

    def commit(self, rest):
        self._codec.write(rest)
        self._codec.close()
        return self._sink.commit(self._output.take())

    def discard(self, is_abandoned):
        self._codec.close()
        self._sink.discard(is_abandoned)


class _Output(io.RawIOBase):
    def __init__(self):
        self._pending = bytearray()

    def writable(self):
        return True

    def write(self, data):
        self._pending += data
        return len(data)

    def take(self):
        data = bytes(self._pending)
        self._pending.clear()
        return data
