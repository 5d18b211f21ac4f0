//! A client of the API, and its kubeconfig.
