name: Cache the build
description: Keeps the compiled dependencies between runs
inputs:
  name:
    description: Jobs with the same name share a cache
    required: true
runs:
  using: composite
  steps:
    - uses: Swatinem/rust-cache@v2
      with:
        shared-key: ${{ inputs.name }}
        cache-on-failure: true
        save-if: ${{ github.ref == 'refs/heads/main' }}
