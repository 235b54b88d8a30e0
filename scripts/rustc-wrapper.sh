#!/bin/sh
# Runs rustc for Cargo, and compiles unit tests without optimisation.
#
# Cargo.toml optimises some crates because tests of whole clusters spend their time there. A profile
# cannot exempt the unit tests of such a crate, which would compile for longer than they run.
case " $* " in
    *" --test "*) exec "$@" -C opt-level=0 ;;
    *) exec "$@" ;;
esac
