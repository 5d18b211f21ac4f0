//! The format of a line in the access log.

use std::io;
use std::net::SocketAddrV4;

use jiff::fmt::temporal::DateTimePrinter;
use serde::Serialize;

/// Room in bytes for a usual line.
const LINE_BYTES: usize = 384;

/// One log entry. The query is omitted because it often contains tokens.
#[cfg_attr(test, derive(Serialize))]
pub(super) struct LogEntry<'a> {
    pub time: jiff::Timestamp,
    pub client: &'a str,
    pub method: &'a str,
    pub host: &'a str,
    pub path: &'a str,
    #[cfg_attr(test, serde(skip_serializing_if = "Option::is_none"))]
    pub rewritten: Option<&'a str>,
    pub status: u16,
    pub bytes: usize,
    pub micros: u64,
    pub route: &'a str,
    pub pod: Option<SocketAddrV4>,
    #[cfg_attr(test, serde(skip_serializing_if = "Option::is_none"))]
    pub error: Option<&'a str>,
}

impl LogEntry<'_> {
    /// Returns a JSON object and a newline. A derived serializer would escape every key, and format the time and the
    /// address through `Display`, for each request.
    pub fn to_line(&self) -> io::Result<Vec<u8>> {
        let mut line = Line(Vec::with_capacity(LINE_BYTES));
        line.raw(r#"{"time":""#);
        DateTimePrinter::new().print_timestamp(&self.time, &mut line.0).map_err(io::Error::other)?;
        line.raw(r#"","client":"#).json(self.client)?;
        line.raw(r#","method":"#).json(self.method)?;
        line.raw(r#","host":"#).json(self.host)?;
        line.raw(r#","path":"#).json(self.path)?;
        if let Some(rewritten) = self.rewritten {
            line.raw(r#","rewritten":"#).json(rewritten)?;
        }
        line.raw(r#","status":"#).json(self.status)?;
        line.raw(r#","bytes":"#).json(self.bytes)?;
        line.raw(r#","micros":"#).json(self.micros)?;
        line.raw(r#","route":"#).json(self.route)?;
        line.raw(r#","pod":"#).address(self.pod)?;
        if let Some(error) = self.error {
            line.raw(r#","error":"#).json(error)?;
        }
        line.raw("}\n");
        Ok(line.0)
    }
}

struct Line(Vec<u8>);

impl Line {
    fn raw(&mut self, text: &str) -> &mut Self {
        self.0.extend_from_slice(text.as_bytes());
        self
    }

    fn json(&mut self, value: impl Serialize) -> io::Result<&mut Self> {
        serde_json::to_writer(&mut self.0, &value)?;
        Ok(self)
    }

    fn address(&mut self, address: Option<SocketAddrV4>) -> io::Result<&mut Self> {
        let Some(address) = address else { return Ok(self.raw("null")) };
        for (before, octet) in ["\"", ".", ".", "."].into_iter().zip(address.ip().octets()) {
            self.raw(before).json(octet)?;
        }
        Ok(self.raw(":").json(address.port())?.raw("\""))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn a_line_equals_that_of_the_derived_serializer(
            texts: [String; 5],
            optional: [Option<String>; 2],
            numbers: (i64, u16, usize, u64),
            pod: Option<SocketAddrV4>,
        ) {
            let [client, method, host, path, route] = texts.each_ref().map(String::as_str);
            let [rewritten, error] = optional.each_ref().map(Option::as_deref);
            let (nanos, status, bytes, micros) = numbers;
            let time = jiff::Timestamp::from_nanosecond(nanos.into()).unwrap();
            let entry =
                LogEntry { time, client, method, host, path, rewritten, status, bytes, micros, route, pod, error };
            assert_eq!(entry.to_line().unwrap(), (serde_json::to_string(&entry).unwrap() + "\n").into_bytes());
        }
    }
}
