//! Renders and deploys an app's files in a sandbox.
