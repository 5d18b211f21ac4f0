//! Tests of all controllers together, on a small in-memory cluster.

mod cluster;
mod cluster_roles;
mod cron_jobs;
mod daemon_sets;
mod deployments;
mod disruption;
mod garbage;
mod image_volumes;
mod jobs;
mod lost_nodes;
mod namespaces;
mod objects;
mod pod_garbage;
mod priority_classes;
mod registry;
mod reloads;
mod replica_sets;
mod replication_controllers;
mod resource_quotas;
mod revisions;
mod rollouts;
mod service_account_tokens;
mod stateful_sets;
mod store;
mod taint_eviction;
mod volumes;
