//! Transport tests over loopback: authentication, admission, data transfer and hostile peers.

mod admission;
mod handshake;
mod hostile;
mod join;
mod local;
mod sockets;
mod support;
mod traffic;
