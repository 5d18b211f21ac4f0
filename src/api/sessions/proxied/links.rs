//! Rewrites a backend's absolute links and redirects, so that a browser follows them through the proxy.
//!
//! Pages are rewritten as they stream. Only the links change, and at most one tag is held in memory.

use std::io::{self, Write as _};
use std::ops::Range;

use axum::body::Body;
use axum::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use axum::http::{HeaderValue, Response, StatusCode};
use bytes::Bytes;
use flate2::write::MultiGzDecoder;
use futures_util::{StreamExt as _, stream};

/// Maximum length of a tag whose links are rewritten. A longer one passes unchanged.
const MAX_TAG_BYTES: usize = 64 * 1024;
/// Bytes of a compressed page that are inflated at once. They grow about a thousandfold at most.
const INFLATE_STEP_BYTES: usize = 1024;

/// The attributes that hold a URL, each with the elements on which it does.
const URL_ATTRIBUTES: [(&str, &[&str]); 15] = [
    ("action", &["form"]),
    ("background", &["body"]),
    ("cite", &["blockquote", "del", "ins", "q"]),
    ("classid", &["object"]),
    ("codebase", &["applet", "object"]),
    ("data", &["object"]),
    ("formaction", &["button", "input"]),
    ("href", &["a", "area", "base", "link"]),
    ("icon", &["command"]),
    ("longdesc", &["frame", "iframe", "img"]),
    ("manifest", &["html"]),
    ("poster", &["video"]),
    ("profile", &["head"]),
    ("src", &["audio", "embed", "frame", "iframe", "img", "input", "script", "source", "video"]),
    ("usemap", &["img", "input", "object"]),
];
/// The starts of the end tags of elements whose content is not markup.
const RAW_TEXT_ENDS: [&str; 9] =
    ["</iframe", "</noembed", "</noframes", "</noscript", "</script", "</style", "</textarea", "</title", "</xmp"];

/// The mapping from a backend's URLs to the proxy's.
pub struct Links {
    /// The path of the `proxy` subresource.
    prefix: String,
    /// The backend's host and port.
    backend: String,
    /// The host and port that the client addressed.
    front: String,
}

impl Links {
    /// Creates the mapping for `backend`, which the client reaches under `prefix` at `front`.
    pub fn new(prefix: &str, backend: &str, front: &str) -> Self {
        let prefix = prefix.replace('"', "%22").replace('\'', "%27").replace('<', "%3C").replace('>', "%3E");
        Self { prefix, backend: backend.to_owned(), front: front.to_owned() }
    }

    /// Rewrites the `Location` of a response, or else its body if that is a whole HTML page.
    pub fn rewrite(self, mut response: Response<Body>) -> Response<Body> {
        let is_whole = response.status() != StatusCode::PARTIAL_CONTENT;
        let headers = response.headers_mut();
        if let Some(location) = headers.get_mut(LOCATION) {
            if let Some(new) = location.to_str().ok().and_then(|url| HeaderValue::try_from(self.url(url)?).ok()) {
                *location = new;
            }
            return response;
        }
        let media = headers.get(CONTENT_TYPE).and_then(|media| media.to_str().ok()?.split(';').next());
        let is_html = media.is_some_and(|media| media.trim().eq_ignore_ascii_case("text/html"));
        if !is_whole || !is_html || headers.get(CONTENT_ENCODING).is_some_and(|encoding| encoding != "gzip") {
            return response;
        }
        headers.remove(CONTENT_LENGTH);
        let is_gzip = headers.remove(CONTENT_ENCODING).is_some();
        response.map(|body| Page::new(self).stream(if is_gzip { inflated(body) } else { body }))
    }

    /// Returns the proxy's URL for `url`, or `None` if it is relative or leads to another host.
    fn url(&self, url: &str) -> Option<String> {
        let rest = ["//", "http://", "https://"].iter().find_map(|start| url.strip_prefix(start));
        let (host, path) = rest.map_or(("", url), |rest| rest.split_at(rest.find('/').unwrap_or(rest.len())));
        if !path.starts_with('/') || rest.is_some() && host != self.backend && host != self.front {
            return None;
        }
        let origin = if host == self.front { &url[..url.len() - path.len()] } else { "" };
        let prefix = if path.starts_with(&self.prefix) { "" } else { &self.prefix };
        Some(format!("{origin}{prefix}{path}"))
    }
}

/// Decompresses a gzip body, in steps of bounded size.
fn inflated(body: Body) -> Body {
    let start = (body.into_data_stream(), Bytes::new(), MultiGzDecoder::new(Vec::new()));
    Body::from_stream(stream::try_unfold(start, async |(mut chunks, mut rest, mut decoder)| {
        if rest.is_empty() {
            let Some(chunk) = chunks.next().await else { return Ok::<_, io::Error>(None) };
            rest = chunk.map_err(io::Error::other)?;
        }
        decoder.write_all(&rest.split_to(rest.len().min(INFLATE_STEP_BYTES)))?;
        decoder.flush()?;
        tokio::task::coop::consume_budget().await;
        Ok(Some((std::mem::take(decoder.get_mut()), (chunks, rest, decoder))))
    }))
}

/// An incremental HTML tokenizer that knows just enough to find start tags.
struct Page {
    links: Links,
    state: State,
    /// The unfinished start tag, or the last bytes of raw text.
    held: Vec<u8>,
}

#[derive(Clone, Copy)]
enum State {
    Text,
    /// In a tag, outside quotes. The flag says whether an attribute's value is about to start.
    Tag(bool),
    /// In an attribute value that this quote ends.
    Quoted(u8),
    /// In a comment or raw text that this marker ends.
    Until(&'static str),
}

impl Page {
    fn new(links: Links) -> Self {
        Self { links, state: State::Text, held: Vec::new() }
    }

    fn stream(mut self, body: Body) -> Body {
        let chunks = body.into_data_stream().map(Some).chain(stream::iter([None]));
        Body::from_stream(chunks.map(move |chunk| match chunk {
            Some(chunk) => chunk.map(|chunk| self.push(&chunk)),
            None => Ok(self.finish()),
        }))
    }

    fn push(&mut self, chunk: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(chunk.len());
        for &byte in chunk {
            self.state = self.step(byte, &mut out);
        }
        out
    }

    /// Returns the tag in which the page ends, if it does.
    fn finish(&mut self) -> Vec<u8> {
        if matches!(self.state, State::Until(_)) { Vec::new() } else { std::mem::take(&mut self.held) }
    }

    fn step(&mut self, byte: u8, out: &mut Vec<u8>) -> State {
        match self.state {
            State::Text if byte != b'<' => {
                out.push(byte);
                State::Text
            }
            State::Until(end) => {
                out.push(byte);
                if self.held.len() == end.len() {
                    self.held.remove(0);
                }
                self.held.push(byte);
                if !self.held.eq_ignore_ascii_case(end.as_bytes()) {
                    return self.state;
                }
                self.held.clear();
                State::Text
            }
            _ => self.step_in_tag(byte, out),
        }
    }

    fn step_in_tag(&mut self, byte: u8, out: &mut Vec<u8>) -> State {
        let is_markup = match self.held[..] {
            [b'<'] => byte.is_ascii_alphabetic() || byte == b'!',
            _ => self.held.len() < MAX_TAG_BYTES,
        };
        if !is_markup {
            out.append(&mut self.held);
            self.state = State::Text;
            return self.step(byte, out);
        }
        self.held.push(byte);
        match (self.state, byte) {
            _ if self.held == b"<!--" => {
                out.append(&mut self.held);
                State::Until("-->")
            }
            (State::Quoted(quote), _) if byte != quote => self.state,
            (State::Tag(true), b'"' | b'\'') => State::Quoted(byte),
            (State::Tag(_), b'>') => self.end_tag(out),
            (State::Tag(true), _) if byte.is_ascii_whitespace() => self.state,
            _ => State::Tag(byte == b'='),
        }
    }

    /// Writes the finished start tag with its links rewritten.
    fn end_tag(&mut self, out: &mut Vec<u8>) -> State {
        let tag = std::mem::take(&mut self.held);
        let name_end = span(&tag, 1, |byte| !byte.is_ascii_whitespace() && !b"/>".contains(&byte));
        let is_element = |name: &str| tag[1..name_end].eq_ignore_ascii_case(name.as_bytes());
        let (mut at, mut written) = (name_end, 0);
        while let Some((name, value)) = next_attribute(&tag, &mut at) {
            let known = URL_ATTRIBUTES.iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
            if known.is_some_and(|(_, elements)| elements.iter().copied().any(is_element))
                && let Some(url) = str::from_utf8(&tag[value.clone()]).ok().and_then(|url| self.links.url(url))
            {
                out.extend_from_slice(&tag[written..value.start]);
                out.extend_from_slice(url.as_bytes());
                written = value.end;
            }
        }
        out.extend_from_slice(&tag[written..]);
        RAW_TEXT_ENDS.into_iter().find(|end| is_element(&end[2..])).map_or(State::Text, State::Until)
    }
}

/// Returns the name of the attribute after `at` and the place of its value, and advances `at`.
fn next_attribute<'a>(tag: &'a [u8], at: &mut usize) -> Option<(&'a [u8], Range<usize>)> {
    let skip_space = |from| span(tag, from, |byte| byte.is_ascii_whitespace());
    let start = span(tag, *at, |byte| byte.is_ascii_whitespace() || b"/>".contains(&byte));
    tag.get(start)?;
    let end = span(tag, start + 1, |byte| !byte.is_ascii_whitespace() && !b"/>=".contains(&byte));
    *at = skip_space(end);
    if tag.get(*at) != Some(&b'=') {
        return Some((&tag[start..end], end..end));
    }
    let from = skip_space(*at + 1);
    let value = match *tag.get(from)? {
        quote @ (b'"' | b'\'') => from + 1..span(tag, from + 1, |byte| byte != quote),
        _ => from..span(tag, from, |byte| !byte.is_ascii_whitespace() && byte != b'>'),
    };
    *at = value.end + 1;
    Some((&tag[start..end], value))
}

/// Returns the end of the run of bytes from `from` that `belongs` accepts.
fn span(bytes: &[u8], from: usize, belongs: impl Fn(u8) -> bool) -> usize {
    from + bytes.iter().skip(from).take_while(|byte| belongs(**byte)).count()
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    fn links() -> Links {
        Links::new("/p/proxy", "10.240.0.2:80", "localhost:8001")
    }

    #[test]
    fn only_absolute_urls_of_the_backend_are_rewritten() {
        for (url, expected) in [
            ("/", Some("/p/proxy/")),
            ("/a/b/?q=/c#d", Some("/p/proxy/a/b/?q=/c#d")),
            ("/p/proxy/a", Some("/p/proxy/a")),
            ("http://10.240.0.2:80/a", Some("/p/proxy/a")),
            ("http://localhost:8001/a", Some("http://localhost:8001/p/proxy/a")),
            ("//example.com/a", None),
            ("https://example.com/a", None),
            ("a/b", None),
            ("mailto:a@example.com", None),
            ("", None),
        ] {
            assert_eq!(links().url(url).as_deref(), expected, "{url}");
        }
    }

    #[test]
    fn links_are_rewritten_wherever_the_page_is_cut() {
        let template = "<!DOCTYPE html><A title='a>b' HREF = \"@/x\">é < 2 <<img alt src=@/i.png usemap='@/m'/>\
            <!-- <a href=\"/no\"> --><script src=\"@/s.js\">'<a href=\"/no\">'</SCRIPT><p href=\"/no\">\
            <a href=\"rel\" data-href=\"/no\"></a><form action=@/f><a href=\"/unfinished";
        let (page, expected) = (template.replace('@', ""), template.replace('@', "/p/proxy"));
        for at in 0..page.len() {
            let (mut rewriter, (first, second)) = (Page::new(links()), page.as_bytes().split_at(at));
            let out = [rewriter.push(first), rewriter.push(second), rewriter.finish()].concat();
            assert_eq!(String::from_utf8(out).unwrap(), expected, "cut at {at}");
        }
    }

    #[test]
    fn endless_tag_is_passed_on_rather_than_held() {
        let page = format!("<img src=\"{}", "x".repeat(3 * MAX_TAG_BYTES));
        assert_eq!(Page::new(links()).push(page.as_bytes()), page.as_bytes());
    }

    #[tokio::test]
    async fn redirects_and_compressed_pages_are_rewritten_and_other_bodies_kept() {
        let page = "<a href=\"/x\">x</a>".repeat(5000);
        let mut packer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
        packer.write_all(page.as_bytes()).unwrap();
        let html = Response::builder().header(CONTENT_TYPE, "text/html; charset=utf-8");
        let packed = html.header(CONTENT_ENCODING, "gzip").body(packer.finish().unwrap().into()).unwrap();
        let plain = Response::builder().header(CONTENT_TYPE, "text/plain").body(page.clone().into()).unwrap();
        for (response, expected) in [(packed, page.replace("/x", "/p/proxy/x")), (plain, page)] {
            let response = links().rewrite(response);
            assert!(!response.headers().contains_key(CONTENT_ENCODING));
            assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), expected);
        }
        let redirect = Response::builder().header(LOCATION, "/login").body(Body::empty()).unwrap();
        assert_eq!(links().rewrite(redirect).headers()[LOCATION], "/p/proxy/login");
    }
}
