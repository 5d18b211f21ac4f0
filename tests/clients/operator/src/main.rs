//! Runs a stock client library against real nodes. `operator control` maintains a ConfigMap for every Widget until it
//! is killed. `operator use` exercises common client operations and prints one line for each.

mod control;
mod using;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    match std::env::args().nth(1).as_deref() {
        Some("control") => control::run().await,
        Some("use") => using::run().await,
        _ => anyhow::bail!("usage: operator control | use (KUBECONFIG names the cluster)"),
    }
}
