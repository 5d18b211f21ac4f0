# A tag vVERSION becomes a generic package of the project.
# Needs the protected variables SKEIN_RELEASE_KEY and SKEIN_SIGNING_KEY: see packaging/sign.
release:
  image: rust:1.95-bookworm
  timeout: 3h
  rules:
    - if: $CI_COMMIT_TAG =~ /^v/
  variables:
    SKEIN_RELEASES: $CI_API_V4_URL/projects/$CI_PROJECT_ID/packages/generic/skein
  script:
    - grep -Fx "version = \"${CI_COMMIT_TAG#v}\"" Cargo.toml
    - test -n "$SKEIN_SIGNING_KEY"
    - packaging/build
    - |
      for file in dist/*; do
        curl -fsS --header "JOB-TOKEN: $CI_JOB_TOKEN" --upload-file "$file" "$SKEIN_RELEASES/$CI_COMMIT_TAG/${file#dist/}"
      done
