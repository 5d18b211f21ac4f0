# A push runs `full`. A pipeline schedule, which you create in the project for each night, runs the parts of `long`.
# A tag vVERSION becomes a generic package of the project. That needs the variables that CONTRIBUTING.md lists,
# and a privileged runner with Linux 6.7 or newer.
include: tests/ci/gitlab.yml

default:
  image: rust:1.95-bookworm

full:
  extends: .tests
  variables:
    PART: full
  interruptible: true
  rules:
    - if: $CI_PIPELINE_SOURCE == "push" && $CI_COMMIT_BRANCH

.nightly:
  rules:
    - if: $CI_PIPELINE_SOURCE == "schedule" || $CI_PIPELINE_SOURCE == "web"

parts:
  extends: .nightly
  stage: build
  image: python:3.11-bookworm
  script:
    - tests/ci/gitlab-parts >parts.yml
  artifacts:
    paths: [parts.yml]

long:
  extends: .nightly
  needs: [parts]
  trigger:
    include:
      - {artifact: parts.yml, job: parts}
    strategy: depend

.release:
  rules:
    - if: $CI_COMMIT_TAG =~ /^v/
  variables:
    SKEIN_RELEASES: $CI_API_V4_URL/projects/$CI_PROJECT_ID/packages/generic/skein

build:
  extends: .release
  stage: build
  timeout: 3h
  script:
    - grep -Fx "version = \"${CI_COMMIT_TAG#v}\"" Cargo.toml
    - tests/ci/refuse-signing-key
    - test -n "$SKEIN_RELEASE_KEY"
    - packaging/build
    - test -s dist/install.sh
  artifacts:
    paths: [dist]
    expire_in: 1 week

# The only job with the secret key. It runs no build script and no binary of the release.
sign:
  extends: .release
  needs: [build]
  environment: {name: signing, action: access}
  variables:
    # A checkout that the runner reuses was open to build scripts.
    GIT_STRATEGY: clone
  script:
    - packaging/sign dist
  artifacts:
    paths: [dist/*.minisig]
    expire_in: 1 week

start:
  extends: .release
  needs: [build]
  script:
    - unset SKEIN_RELEASES
    - tests/ci/prepare
    - tini -s -- tests/package/start dist

publish:
  extends: .release
  stage: deploy
  needs: [build, sign, start]
  script:
    - |
      for file in dist/*; do
        curl -fsS --header "JOB-TOKEN: $CI_JOB_TOKEN" --upload-file "$file" "$SKEIN_RELEASES/$CI_COMMIT_TAG/${file#dist/}"
      done
