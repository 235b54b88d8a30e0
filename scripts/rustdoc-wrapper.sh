#!/bin/sh
# Runs only the lints of rustdoc for Cargo. Rendering the pages would double the time.
#
# RUSTC_BOOTSTRAP allows the unstable option. If Cargo saw that variable, it would rebuild dependencies.
RUSTC_BOOTSTRAP=1 exec rustdoc -Z unstable-options --check --deny warnings "$@"
