# Runs each part of `long` as a job of its own.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  parts:
    runs-on: ubuntu-latest
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        shell: bash
        run: |
          names=$(./tests/run parts | jq -Rnc '[inputs]')
          echo "names=$names" >>"$GITHUB_OUTPUT"
  long:
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    uses: ./.github/workflows/tests.yml
    with:
      part: ${{ matrix.part }}
