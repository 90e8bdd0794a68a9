name: Set up the runner
description: Installs Go and micromamba, and lets root and postgres use the checkout. The gates install everything else.

runs:
  using: composite
  steps:
    - uses: actions/setup-go@v6
      with:
        go-version: "1.26"
        check-latest: true
        cache: false
    - uses: mamba-org/setup-micromamba@v2
    - shell: bash
      run: |
        sudo git config --system --add safe.directory "$PWD"
        chmod o+x "$HOME"
