//! Turns a project into Kubernetes objects.
