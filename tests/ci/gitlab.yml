# The job that runs what PART names: `full`, or a part of `long`. It needs a privileged runner.
.tests:
  image: rust:1.95-bookworm
  timeout: 3h
  variables:
    # The upgrade tests build earlier releases from the history.
    GIT_DEPTH: "0"
    CARGO_INCREMENTAL: "0"
    # GitLab caches only paths in the checkout.
    XDG_CACHE_HOME: $CI_PROJECT_DIR/.cache
  cache:
    key:
      prefix: tests-$PART
      files: [Cargo.lock, Cargo.toml]
    paths: [.cache/skein/build/cargo, .cache/skein/released/*/agent]
    when: always
  script:
    - tests/ci/refuse-signing-key
    # Protected branches get this variable too, and agents under test must not trust its key.
    - unset SKEIN_RELEASE_KEY
    - tests/ci/prepare
    # Docker's overlay driver does not work on the container's own overlay.
    - mkdir -p .cache/tmp && chmod 1777 .cache/tmp && mount --bind .cache/tmp /tmp && mount --bind .cache/tmp /var/tmp
    # Tests wait for killed agents to be reaped.
    - tini -s -- ./tests/run $PART
  after_script:
    - tests/ci/trim-cache
