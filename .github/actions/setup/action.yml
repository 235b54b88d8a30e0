name: Set up the runner
description: Installs Rust and micromamba. The project's scripts install everything else.
runs:
  using: composite
  steps:
    - name: Install the oldest supported Rust
      shell: bash
      run: |
        version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
        rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
        rustup default "$version"
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
        post-cleanup: none
    - name: Free disk space for the clusters, and let root read the repository
      shell: bash
      run: |
        sudo rm -rf /usr/local/lib/android /usr/share/dotnet
        sudo git config --system --add safe.directory '*'
    - name: Use the runner's browser, because Ubuntu's chromium package is a snap
      shell: bash
      run: echo CHROMIUM=google-chrome >>"$GITHUB_ENV"
