//! Evaluation of OpenSSL's cipher lists for the TLS 1.2 suites of rustls. As in nginx, they do not affect TLS 1.3.

use skein_base::order::Order as _;

/// Each suite's IANA number and the names that select it, in OpenSSL's order.
const SUITES: [(u16, &str); 6] = [
    (0xc02c, "ECDHE-ECDSA-AES256-GCM-SHA384 ECDSA aECDSA AES AES256 AESGCM"),
    (0xc030, "ECDHE-RSA-AES256-GCM-SHA384 aRSA AES AES256 AESGCM"),
    (0xcca9, "ECDHE-ECDSA-CHACHA20-POLY1305 ECDSA aECDSA CHACHA20"),
    (0xcca8, "ECDHE-RSA-CHACHA20-POLY1305 aRSA CHACHA20"),
    (0xc02b, "ECDHE-ECDSA-AES128-GCM-SHA256 ECDSA aECDSA AES AES128 AESGCM"),
    (0xc02f, "ECDHE-RSA-AES128-GCM-SHA256 aRSA AES AES128 AESGCM"),
];
/// The names that select all of them.
const COMMON_NAMES: &str = "ALL DEFAULT HIGH TLSv1.2 ECDH ECDHE EECDH kECDHE kEECDH";

/// Returns the suites that `list` selects, in its order.
pub fn select(list: &str) -> Vec<u16> {
    let (mut chosen, mut banned) = (Vec::new(), Vec::new());
    for word in list.split([':', ',', ' ']).filter(|word| !word.is_empty()) {
        let names = word.trim_start_matches(['!', '-', '+']);
        let is_named = |own: &str| {
            names.split('+').all(|name| own.split(' ').chain(COMMON_NAMES.split(' ')).any(|known| known == name))
        };
        let named: Vec<_> = SUITES.iter().filter(|(_, own)| is_named(own)).map(|(suite, _)| *suite).collect();
        match word.as_bytes()[0] {
            b'+' => chosen.order_by_key(|suite| named.contains(suite)),
            sign @ (b'!' | b'-') => {
                chosen.retain(|suite| !named.contains(suite));
                banned.extend(named.into_iter().filter(|_| sign == b'!'));
            }
            _ => {
                let is_new = |suite: &u16| !chosen.contains(suite) && !banned.contains(suite);
                let new: Vec<_> = named.into_iter().filter(is_new).collect();
                chosen.extend(new);
            }
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_select_and_order_as_in_openssl() {
        assert_eq!(select("ALL:!aNULL:!EXPORT56:RC4+RSA:+HIGH:+MEDIUM:+LOW:+SSLv2:+EXP").len(), 6);
        assert_eq!(select("ECDHE-RSA-AES128-GCM-SHA256:AES256-SHA:EECDH+CHACHA20"), [0xc02f, 0xcca9, 0xcca8]);
        assert_eq!(select("!ECDSA:HIGH:-AES128:+AES256:AES128"), [0xcca8, 0xc030, 0xc02f]);
        assert!(select("RC4-SHA:!:+").is_empty());
    }
}
