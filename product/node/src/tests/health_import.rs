//! Tests of `health::import` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::ConnId;
use flotilla_node_base::health::{Cause, HealthState};

use crate::testing::Host;

const IMPORTER: ConnId = ConnId(2);

/// Stores a marker with these fields, waits, and returns the text of the finding.
fn finding_after(host: &mut Host, fields: &str, seconds: u64) -> Option<String> {
    let marker = format!(r#"{{"sources":[{{}}],"has_info":true,{fields}}}"#);
    host.ask_as(IMPORTER, &format!("SET {{flotilla.import}} {marker}"));
    host.wait(seconds * 1_000_000);
    let health = host.status().health;
    let finding = health.findings.into_iter().find(|it| it.cause == Cause::ImportBehind);
    assert_eq!(health.state == HealthState::Well, finding.is_none());
    finding.map(|finding| finding.text)
}

#[test]
fn silent_lagging_or_troubled_importer_is_a_finding_until_the_cut_over() {
    let mut host = Host::start(None, BTreeMap::new());
    for command in ["FLOTILLA RESERVE 7", "FLOTILLA IMPORTER 7"] {
        host.ask_as(IMPORTER, command);
        host.wait(100_000);
    }
    assert_eq!(finding_after(&mut host, r#""checks":1"#, 8), None);
    assert_eq!(finding_after(&mut host, r#""checks":2"#, 8), None);
    for (fields, seconds, text) in [
        (r#""checks":2,"version":9"#, 4, "has not confirmed the data for 1"),
        (r#""checks":3,"lag_ms":31000"#, 2, "is up to 31 s behind"),
        (r#""checks":4,"trouble":"it""#, 2, "reports that it"),
    ] {
        let finding = finding_after(&mut host, fields, seconds).unwrap_or_default();
        assert!(finding.contains(text), "{fields}: {finding}");
    }
    host.ask_as(IMPORTER, "FLOTILLA RESERVE 0");
    host.wait(2_000_000);
    assert_eq!(host.status().health.state, HealthState::Well);
}
