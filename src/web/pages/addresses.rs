//! Links to the addresses that routes publish.

use maud::{Markup, html};

use skein_insight::addresses::Address;

use super::parts::shorten;

/// Renders an address, as a link if a browser can open it.
pub fn link(address: &Address) -> Markup {
    let text = shorten(&address.url);
    html! {
        @if let Some(url) = &address.link { a.external href=(url) target="_blank" rel="noreferrer" { (text) } }
        @else { span { (text) } }
    }
}
