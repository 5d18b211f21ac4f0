//! Serves the kubelet's pages to other nodes.
//!
//! Wire format: one JSON document, followed by the end of the stream.

use std::io;

use tokio::io::AsyncWriteExt as _;

use skein_api::Api;
use skein_io::Stream;
use skein_io::stats::Page;

/// Sends one of this node's pages to another node.
///
/// # Errors
/// Returns any I/O error on the stream.
pub async fn serve(api: &Api, page: Page, mut stream: Stream) -> io::Result<()> {
    stream.write_all(&api.answer_scrape(page).await).await?;
    stream.shutdown().await
}
