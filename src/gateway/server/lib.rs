//! What the gateways share: the HTTP listener, TLS, limits and access keys.
