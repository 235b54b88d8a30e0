#!/usr/bin/env bash
# Makes dist/dfs-VERSION-x86_64-linux.tar.gz and its checksum. The tarball has the static binary,
# install.sh, systemd units, completions, man pages, documents, monitoring files and SHA256SUMS.
#
# DFS=PATH packs that binary instead of building one. DIST=DIR replaces dist/.
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022

binary=${DFS:-}
if [ -z "$binary" ]; then
    . scripts/setup.sh
    target=x86_64-unknown-linux-gnu
    # Merging equal functions saves 0.6 MiB. Packed relocations save 1.2 MiB, and need glibc 2.36 on
    # the machine that builds.
    linker_flags=--icf=all
    if printf '%s\n' "glibc 2.36" "$(getconf GNU_LIBC_VERSION)" | sort -CV; then
        linker_flags+=,-z,pack-relative-relocs
    fi
    # The target must be named, or the flag would reach build scripts and proc-macros too.
    RUSTFLAGS="-C target-feature=+crt-static" cargo rustc --locked --profile dist --target "$target" \
        --bin dfs -- -C "link-arg=-Wl,$linker_flags"
    binary=${CARGO_TARGET_DIR:-target}/$target/dist/dfs
    if readelf -d "$binary" 2>/dev/null | grep -q NEEDED; then
        echo "release: $binary needs shared libraries" >&2
        exit 1
    fi
fi

dist=${DIST:-dist}
version=$("$binary" --version)
name="dfs-${version##* }-x86_64-linux"
tree=$dist/$name

rm -rf "$tree"
mkdir -p "$tree"/{completions,man,monitoring}
install -m 755 "$binary" "$tree/dfs"
install -m 755 packaging/install.sh "$tree/"
cp -r README.md CHANGELOG.md CONTRIBUTING.md LICENSE SECURITY.md docs packaging/*.{service,timer} "$tree/"
cp packaging/monitoring/{alerts.yml,dashboard.json,prometheus.yml} "$tree/monitoring/"
for shell in bash zsh fish; do
    "$binary" completions "$shell" >"$tree/completions/dfs.$shell"
done
"$binary" man "$tree/man"
sums=$(cd "$tree" && find . -type f -printf '%P\0' | LC_ALL=C sort -z | xargs -0 sha256sum)
echo "$sums" >"$tree/SHA256SUMS"

cd "$dist"
tar --owner=0 --group=0 --numeric-owner --sort=name -czf "$name.tar.gz" "$name"
sha256sum "$name.tar.gz" >"$name.tar.gz.sha256"
ls -l "$name.tar.gz"
