//! The settings of client subcommands: the cluster's address, the login and TLS.
//!
//! A node's configuration file also works: without `at`, the client contacts that node or its
//! seeds. No other flag has a setting, so that no variable can enable a flag such as `--finish`.
//!
//! `settings.rs` reads the file and the environment, and makes the result of [`settings`] the
//! defaults of the flags. An *id* is the name of an argument's field, such as `tls_ca`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Arg, ArgMatches, Command};
use flotilla_shard::partitions;

use super::{CONFIG, GivenValue, Settings, VERBS, items};
use crate::command_line::asks_nodes;

/// The ids of the arguments that have settings.
const IDS: [&str; 6] = ["at", "user", "password_file", "tls_ca", "tls_cert", "tls_key"];

/// Adds `--config` to a client subcommand.
pub(super) fn with_config_flag(verb: Command) -> Command {
    if !asks_nodes(&verb) {
        return verb;
    }
    let help = "TOML file that sets at, user, password-file, tls-ca, tls-cert and tls-key, or a \
                node's configuration file. Environment variables such as FLOTILLA_AT and \
                FLOTILLA_CONFIG also work";
    let config = Arg::new(CONFIG).long(CONFIG).value_name("FILE").help(help);
    let config = config.value_parser(clap::value_parser!(PathBuf)).help_heading(None);
    verb.arg(config).mut_args(|arg| match arg.get_help().filter(|_| arg.get_id() == "at") {
        Some(help) => {
            let help = format!("{help}. -h HOST, -p PORT and -u URL work as in redis-cli");
            arg.help(help)
        }
        None => arg,
    })
}

/// Builds a command with one argument for each key that a client's file may contain.
pub(super) fn known_keys(program: &Command) -> Command {
    let nodes = VERBS.iter().filter_map(|verb| program.find_subcommand(verb));
    let own = ["at", "user"].map(Arg::new);
    Command::new("client").args(own).args(nodes.flat_map(Command::get_arguments))
}

/// Selects a client's settings from those of the file and the environment (`layers`, in that
/// order). `given` has the flags of the command line.
pub(super) fn settings(
    layers: [Settings; 2],
    given: &ArgMatches,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Settings {
    let mut all: Settings = layers.into_iter().flatten().collect();
    let text = |id: &str| all.get(id).map(|setting| setting.value.to_string_lossy());
    // The address of a node of `flotilla run`.
    let listed = || partitions::join(&text("ip_address")?, text("port")?.parse().ok()?).ok();
    // Whether the settings are a client's own, and not those of a node.
    let is_of_client = all.contains_key("at") || !(all.contains_key("seeds") || listed().is_some());
    // For a node of `serve`, the client tries the node's own address first, and then the seeds.
    let at = text("at").map(String::from).or_else(listed).or_else(|| {
        Some(format!("{},{}", text("advertise").unwrap_or_default(), list(&text("seeds")?)))
    });
    if let Some(at) = at {
        all.insert("at".to_owned(), GivenValue { value: list(&at).into(), place: String::new() });
    }
    // A node's file names the node's own certificate and key, which operators often can't read. So
    // a client uses those only if the node demands client certificates (`tls_clients_ca`).
    let uses_tls = all.contains_key("tls_ca") || given.contains_id("tls_ca");
    let shows_certificate = uses_tls && (is_of_client || all.contains_key("tls_clients_ca"));
    all.retain(|id, _| match id.as_str() {
        "tls_cert" | "tls_key" => shows_certificate,
        // A password in the environment overrides the file of a setting.
        "password_file" => variable("FLOTILLA_PASSWORD").is_none(),
        id => IDS.contains(&id),
    });
    all
}

/// Normalizes a list to the form `a,b`, without empty items.
fn list(text: &str) -> String {
    items(text).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use crate::arguments::Verb;
    use crate::settings::arguments;

    const OF_NODE: &str = "\u{feff}seeds = ['db1:7000', 'db2:7000']\r\ndata = '/data'\r\n\
        password-file = 'password'\r\ntls-ca = 'ca.pem'\r\ntls-cert = 'node.pem'\r\n";

    /// Parses a command line with this configuration file and these environment variables.
    fn parsed(line: &str, file: &str, variables: &[(&str, &str)]) -> Result<Verb, String> {
        let config = tempfile::NamedTempFile::new().expect("a file for the test");
        std::fs::write(&config, file).expect("there is room");
        let variable = |name: &str| match variables.iter().find(|(known, _)| *known == name) {
            Some((_, value)) => Some(value.into()),
            None => (name == "FLOTILLA_CONFIG").then(|| config.path().into()),
        };
        let words = ["flotilla"].into_iter().chain(line.split(' ')).map(Into::into);
        arguments(words, variable).map(|it| it.verb).map_err(|error| error.to_string())
    }

    fn shown(line: &str, file: &str, variables: &[(&str, &str)]) -> String {
        format!("{:?}", parsed(line, file, variables).expect(line))
    }

    #[test]
    fn every_client_takes_address_and_login_from_the_file_of_a_node() {
        let lines =
            ["status", "shell GET k", "leave 4", "stay 4", "set moves on", "upgrade", "plan"];
        for line in lines.iter().chain(&["where k", "backup --to d", "restore --from d", "bench"]) {
            let shown = shown(line, OF_NODE, &[]).replace("\", \"", ",");
            for part in ["\"db1:7000,db2:7000\"", "Some(\"password\")", "ca.pem", "tls_cert: None"]
            {
                assert!(shown.contains(part), "{line}: {shown}");
            }
        }
        let listed = shown("status", "ip-address = '::1'\nport = 5001", &[]);
        assert!(listed.contains("\"[::1]:5001\""), "{listed}");
    }

    #[test]
    fn flags_are_stronger_than_the_environment_and_that_than_the_file() {
        let variables = [("FLOTILLA_AT", "db3:7000"), ("FLOTILLA_PASSWORD", "secret")];
        let of_environment = shown("status", OF_NODE, &variables);
        assert!(of_environment.contains("\"db3:7000\""), "{of_environment}");
        assert!(of_environment.contains("password_file: None"), "{of_environment}");
        assert!(shown("status -p 7002", OF_NODE, &variables).contains("\"127.0.0.1:7002\""));
    }

    #[test]
    fn other_flags_have_no_settings() {
        let variables = [("FLOTILLA_FINISH", "true"), ("FLOTILLA_SHARDS", "9")];
        assert!(shown("upgrade", "", &variables).contains("finish: false"));
        assert!(shown("plan", "", &variables).contains("shards: None"));
        assert!(parsed("leave", OF_NODE, &[]).is_err_and(|text| text.contains("<NODE>")));
        let typo = parsed("status", "password_file = 'p'", &[]);
        assert!(typo.is_err_and(|text| text.contains("but there is 'password-file'")));
    }
}
