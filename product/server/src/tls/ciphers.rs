//! The versions and cipher suites of TLS that a node allows, in the syntax of Redis and OpenSSL.
//!
//! A restriction only removes suites from those that `rustls` has, which all have forward secrecy
//! and authenticated encryption. Source: the manual page `openssl-ciphers`.
//!
//! The binary parses the settings at the start, and `certificates.rs` applies the result. A *cipher
//! list* for TLS 1.2 has rules, which apply from left to right. A rule is a word, or words joined
//! by `+` that must all match. The prefix `-` removes the matching suites, and `!` removes them for
//! good.
//!
//! Invariant: a node never allows more than the list does. So a command that the node can't
//! enforce, such as a higher `@SECLEVEL`, is an error. The order of a list is ignored.

use rustls::CipherSuite;

/// The suites of TLS 1.3, with their names.
const SUITES_1_3: [(CipherSuite, &str); 3] = [
    (CipherSuite::TLS13_AES_256_GCM_SHA384, "TLS_AES_256_GCM_SHA384"),
    (CipherSuite::TLS13_AES_128_GCM_SHA256, "TLS_AES_128_GCM_SHA256"),
    (CipherSuite::TLS13_CHACHA20_POLY1305_SHA256, "TLS_CHACHA20_POLY1305_SHA256"),
];

/// The suites of TLS 1.2, each with its OpenSSL name and the other words that select it.
const SUITES_1_2: [(CipherSuite, &str); 6] = [
    (
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        "ECDHE-ECDSA-AES256-GCM-SHA384 ECDSA aECDSA AES AES256 AESGCM FIPS",
    ),
    (
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        "ECDHE-ECDSA-AES128-GCM-SHA256 ECDSA aECDSA AES AES128 AESGCM FIPS",
    ),
    (
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        "ECDHE-ECDSA-CHACHA20-POLY1305 ECDSA aECDSA CHACHA20",
    ),
    (
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
        "ECDHE-RSA-AES256-GCM-SHA384 aRSA AES AES256 AESGCM FIPS",
    ),
    (
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
        "ECDHE-RSA-AES128-GCM-SHA256 aRSA AES AES128 AESGCM FIPS",
    ),
    (
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
        "ECDHE-RSA-CHACHA20-POLY1305 aRSA CHACHA20",
    ),
];
/// The words that select all of those suites.
const WORDS_FOR_ALL: &str = "ALL HIGH TLSv1.2 ECDH ECDHE EECDH kECDHE kEECDH";
/// The commands of a cipher list that ask for nothing more than `rustls` does anyway.
const MET_COMMANDS: &str = "@STRENGTH @SECLEVEL=0 @SECLEVEL=1 @SECLEVEL=2";

/// The cipher suites that a node allows, and so the versions of TLS. The default has all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsCiphers(Vec<CipherSuite>);

impl Default for TlsCiphers {
    fn default() -> Self {
        Self(SUITES_1_3.iter().chain(&SUITES_1_2).map(|(suite, _)| *suite).collect())
    }
}

impl TlsCiphers {
    /// Reads the values of `tls-protocols`, `tls-ciphers` and `tls-ciphersuites`. An empty value
    /// restricts nothing. Fails if an allowed version is left without a suite.
    pub fn parse(protocols: &str, ciphers: &str, suites: &str) -> Result<Self, String> {
        let versions = versions(protocols)?;
        let mut allowed = Vec::new();
        if versions.has_1_3 {
            allowed.extend(suites_1_3(suites)?);
        }
        if versions.has_1_2 {
            allowed.extend(suites_1_2(ciphers)?);
        }
        Ok(Self(allowed))
    }

    pub(super) fn allows(&self, suite: CipherSuite) -> bool {
        self.0.contains(&suite)
    }
}

struct Versions {
    has_1_2: bool,
    has_1_3: bool,
}

/// Parses `tls-protocols`. Fails if neither TLS 1.2 nor TLS 1.3 remains.
fn versions(protocols: &str) -> Result<Versions, String> {
    if protocols.trim().is_empty() {
        return Ok(Versions { has_1_2: true, has_1_3: true });
    }
    let mut versions = Versions { has_1_2: false, has_1_3: false };
    for word in protocols.split([' ', ',']).filter(|word| !word.is_empty()) {
        match word.to_ascii_lowercase().as_str() {
            // A node never speaks these.
            "tlsv1" | "tlsv1.1" => {}
            "tlsv1.2" => versions.has_1_2 = true,
            "tlsv1.3" => versions.has_1_3 = true,
            _ => return Err(format!("tls-protocols: '{word}' is no version such as TLSv1.3")),
        }
    }
    if !versions.has_1_2 && !versions.has_1_3 {
        return Err("tls-protocols: older versions are unsafe: allow TLSv1.2 or TLSv1.3".to_owned());
    }
    Ok(versions)
}

/// Returns the suites that `tls-ciphersuites` names, and ignores unknown names.
fn suites_1_3(list: &str) -> Result<Vec<CipherSuite>, String> {
    let is_listed = |name: &str| list.is_empty() || list.split(':').any(|it| it.trim() == name);
    let listed = SUITES_1_3.iter().filter(|(_, name)| is_listed(name));
    let suites: Vec<_> = listed.map(|(suite, _)| *suite).collect();
    if suites.is_empty() {
        return Err("tls-ciphersuites allows no cipher suite of TLS 1.3 that a node has: add one \
                    such as TLS_AES_256_GCM_SHA384"
            .to_owned());
    }
    Ok(suites)
}

/// Returns the suites that the cipher list of `tls-ciphers` allows.
fn suites_1_2(list: &str) -> Result<Vec<CipherSuite>, String> {
    let list = if list.is_empty() { "ALL" } else { list };
    // `DEFAULT` counts only at the start.
    let list = list.strip_prefix("DEFAULT").map_or(list.to_owned(), |rest| format!("ALL:{rest}"));
    // A command needs no separator in front.
    let list = list.replace('@', ":@");
    let rules: Vec<&str> = list.split([':', ',', ';', ' ']).filter(|it| !it.is_empty()).collect();
    let is_unmet = |rule: &str| rule.starts_with('@') && !lists(MET_COMMANDS, rule);
    if let Some(rule) = rules.iter().find(|rule| is_unmet(rule) || rule.starts_with("SUITEB")) {
        return Err(format!("tls-ciphers: a node can't enforce {rule}: list the ciphers instead"));
    }
    let allowed = SUITES_1_2.iter().filter(|(suite, words)| is_allowed(&rules, *suite, words));
    let suites: Vec<_> = allowed.map(|(suite, _)| *suite).collect();
    if suites.is_empty() {
        return Err(
            "tls-ciphers allows no cipher of TLS 1.2 that a node has: add ECDHE+AESGCM, or \
                    set tls-protocols to TLSv1.3"
                .to_owned(),
        );
    }
    Ok(suites)
}

/// Applies the rules of a cipher list to one suite, which `words` select. As in OpenSSL, an unknown
/// word selects nothing.
fn is_allowed(rules: &[&str], suite: CipherSuite, words: &str) -> bool {
    let is_named = |word: &str| {
        lists(words, word) || lists(WORDS_FOR_ALL, word) || suite.as_str() == Some(word)
    };
    let mut is_allowed = false;
    for rule in rules {
        if !rule.trim_start_matches(['!', '-', '+']).split('+').all(is_named) {
            continue;
        }
        match rule.chars().next() {
            Some('!') => return false,
            Some('-') => is_allowed = false,
            // Such a rule only changes the order.
            Some('+') => {}
            _ => is_allowed = true,
        }
    }
    is_allowed
}

/// Whether `word` is one of `words`, which spaces separate.
fn lists(words: &str, word: &str) -> bool {
    words.split(' ').any(|it| it == word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_have_every_suite_of_the_provider() {
        let provided = super::super::certificates::provider().cipher_suites.clone();
        let provided: Vec<_> = provided.iter().map(rustls::SupportedCipherSuite::suite).collect();
        assert_eq!(TlsCiphers::default().0, provided);
        assert_eq!(TlsCiphers::parse("", "", ""), Ok(TlsCiphers::default()));
    }

    /// The expected suites are those that `openssl ciphers` prints, as positions in the table.
    #[test]
    fn cipher_list_selects_as_in_openssl() {
        for (list, positions) in [
            ("DEFAULT:!MEDIUM", &[0, 1, 2, 3, 4, 5][..]),
            ("HIGH:!aNULL:!MD5:!RSA:!SHA256:@STRENGTH", &[0, 1, 2, 3, 4, 5]),
            ("ALL:!AES128@SECLEVEL=2", &[0, 2, 3, 5]),
            ("EECDH+AESGCM:EDH+AESGCM", &[0, 1, 3, 4]),
            ("ECDHE-RSA-AES256-GCM-SHA384, DHE-RSA-AES256-GCM-SHA384", &[3]),
            ("ALL:-aRSA:CHACHA20", &[0, 1, 2, 5]),
            ("ALL:!aRSA:CHACHA20", &[0, 1, 2]),
            ("AES256:+CHACHA20:DEFAULT", &[0, 3]),
        ] {
            let expected = positions.iter().map(|position| SUITES_1_2[*position].0).collect();
            assert_eq!(suites_1_2(list), Ok(expected), "{list}");
        }
        for list in ["ALL:@SECLEVEL=3", "SUITEB192", "high", "!aNULL"] {
            assert!(suites_1_2(list).is_err(), "{list}");
        }
    }
}
