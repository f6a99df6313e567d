//! The settings of `serve` and `run`, from flags, the environment and a TOML file. Flags override
//! the environment, which overrides the file.
//!
//! Each argument has a key, such as `http-port` for `--http-port`, and a variable, such as
//! `FLOTILLA_HTTP_PORT`. There is no list of keys: a value from the file or the environment becomes
//! the argument's default. New flags therefore get a key automatically, and all values are
//! validated in the same way.
//!
//! The node's table of settings adds more flags ([`table_flags`]).
//!
//! Client subcommands read their address and login from the same sources, including a node's
//! settings ([`client`]).

mod client;
#[cfg(test)]
mod manual;
pub(crate) mod rewrite;
mod table_flags;
pub(crate) mod variables;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::error::ErrorKind;
use clap::{Arg, Command, CommandFactory as _, Error, FromArgMatches as _};
use toml::de::{DeTable, DeValue};

use crate::arguments::{Arguments, Run, Serve, Verb};
use crate::command_line::{asks_nodes, normalized};

/// The subcommands that start nodes, and have a setting for each argument.
const VERBS: [&str; 2] = ["run", "serve"];
/// The flag that names the configuration file. The flag has no key in that file.
const CONFIG: &str = "config";
/// For a service named `flotilla`, Kubernetes sets `FLOTILLA_PORT` to an address with this prefix.
const ADDRESS_OF_SERVICE: &str = "tcp://";
/// The minimum similarity, from 0 to 1, for suggesting a key.
const ALIKE: f64 = 0.7;

/// A value and its source.
#[derive(Debug)]
pub(crate) struct GivenValue {
    pub(crate) value: OsString,
    /// The variable, or the file and the line, for messages.
    pub(crate) place: String,
}

/// The settings, by the ids of their arguments.
type Settings = BTreeMap<String, GivenValue>;

/// Parses a command line and applies the other settings. `variable` reads the environment.
///
/// The command line is parsed twice. The first pass requires nothing, and only finds the file and
/// the given flags. The second pass has the values of the file and of the environment as defaults.
pub(crate) fn arguments(
    words: impl IntoIterator<Item = OsString>,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<Arguments, Error> {
    // Treat an empty variable as unset, since some environments can't omit one.
    let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
    let mut command = command();
    let words = normalized(&command, words.into_iter().collect())?;
    let verb = words.get(1).and_then(|word| command.find_subcommand(word)).cloned();
    let mut file = None;
    // Errors in the arguments are reported below, by the unmodified parser.
    if let Some(verb) = verb.filter(|verb| VERBS.contains(&verb.get_name()) || asks_nodes(verb))
        && let Ok(given) = all_optional(verb.clone()).try_get_matches_from(&words[1..])
    {
        file = given.get_one::<PathBuf>(CONFIG).cloned();
        file = file.or_else(|| variable(&variable_of(CONFIG)).map(PathBuf::from));
        let known = if asks_nodes(&verb) { client::known_keys(&command) } else { verb.clone() };
        let in_file = file.as_deref().map(|file| of_file(&known, file)).transpose()?;
        // A later layer overrides an earlier one.
        let layers = [in_file.unwrap_or_default(), of_environment(&known, variable)];
        let name = verb.get_name().to_owned();
        if asks_nodes(&verb) {
            let settings = client::settings(layers, &given, variable);
            command = command.mut_subcommand(name, |verb| with_defaults(verb, &settings));
        } else if layers.iter().any(|layer| !layer.is_empty()) {
            let settings: Settings = layers.into_iter().flatten().collect();
            check(&verb, &settings)?;
            // For `clap`, a default does not satisfy a required argument. So all arguments become
            // optional, and this code checks the required ones.
            let is_given = |id: &str| given.contains_id(id) || settings.contains_key(id);
            let mut required = verb.get_arguments().filter(|arg| arg.is_required_set());
            if let Some(arg) = required.find(|arg| !is_given(arg.get_id().as_str())) {
                return Err(missing(arg, file.as_deref()));
            }
            command = command.mut_subcommand(name, |it| with_defaults(all_optional(it), &settings));
        }
    }
    let mut matches = command.try_get_matches_from_mut(words)?;
    let of_node = matches.subcommand().filter(|(name, _)| VERBS.contains(name));
    let values = of_node
        .and_then(|(name, given)| Some(table_flags::values(command.find_subcommand(name)?, given)));
    let mut arguments = Arguments::from_arg_matches_mut(&mut matches)?;
    if let Verb::Serve(Serve { node, .. }) | Verb::Run(Run { node, .. }) = &mut arguments.verb {
        node.startup.settings = values.unwrap_or_default();
        node.startup.config_file = file.map(|file| absolute(&file).display().to_string());
    }
    Ok(arguments)
}

/// The flags of `serve`, for `redis-server`, whose settings have a syntax of their own.
#[derive(Debug)]
pub(crate) struct ServeFlags(Command);

impl ServeFlags {
    pub(crate) fn new() -> Self {
        Self(all_optional(command().find_subcommand("serve").expect("it is a verb").clone()))
    }

    /// The keys of all flags.
    pub(crate) fn keys(&self) -> impl Iterator<Item = String> {
        keyed(&self.0).map(|(key, _)| key)
    }

    /// Whether the flag with this key takes a value; `None` if there is no such flag.
    pub(crate) fn takes_value(&self, key: &str) -> Option<bool> {
        let (_, arg) = keyed(&self.0).find(|(known, _)| known == key)?;
        Some(arg.get_action().takes_values())
    }

    /// Parses settings by their keys, which override the environment.
    pub(crate) fn parse(
        &self,
        mut by_key: BTreeMap<String, GivenValue>,
        variable: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Serve, Error> {
        let mut settings = of_environment(&self.0, variable);
        for (key, arg) in keyed(&self.0) {
            settings.extend(by_key.remove(&key).map(|it| (arg.get_id().to_string(), it)));
        }
        let given = with_defaults(self.0.clone(), &settings).try_get_matches_from(["serve"]);
        // `check` finds the same error again, and names its source.
        let given = given.map_err(|error| check(&self.0, &settings).err().unwrap_or(error))?;
        let mut serve = Serve::from_arg_matches(&given)?;
        serve.node.startup.settings = table_flags::values(&self.0, &given);
        Ok(serve)
    }
}

/// A path from the root, if the current directory is known.
pub(crate) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Finds the known name that is most similar to an unknown one; `None` if none is similar.
pub(crate) fn most_alike(known: impl Iterator<Item = String>, wrong: &str) -> Option<String> {
    let wrong = wrong.to_lowercase().replace('_', "-");
    let rated = known.map(|key| (strsim::jaro_winkler(&key, &wrong), key));
    let best = rated.max_by(|one, other| one.0.total_cmp(&other.0));
    best.filter(|(alike, _)| *alike > ALIKE).map(|(_, key)| key)
}

/// The definition of all subcommands and flags.
pub(crate) fn command() -> Command {
    Arguments::command()
        .mut_subcommands(client::with_config_flag)
        .mut_subcommands(table_flags::added)
        .mut_subcommands(crate::paths::checked)
}

/// The arguments of a subcommand that have a key, each with that key.
fn keyed(run: &Command) -> impl Iterator<Item = (String, &Arg)> {
    run.get_arguments().filter(|arg| arg.get_id() != CONFIG).map(|arg| (key_of(arg), arg))
}

/// The long flag without its dashes, or the name of a positional argument.
fn key_of(arg: &Arg) -> String {
    arg.get_long().map_or_else(|| arg.get_id().as_str().replace('_', "-"), str::to_owned)
}

/// `FLOTILLA_HTTP_PORT` for the key `http-port`.
fn variable_of(key: &str) -> String {
    format!("FLOTILLA_{}", key.to_uppercase().replace('-', "_"))
}

/// Makes all arguments optional, since the file or the environment may supply them.
fn all_optional(run: Command) -> Command {
    run.mut_args(|arg| arg.required(false))
}

/// Sets all defaults in one pass, because changing a single argument moves it to the end.
fn with_defaults(run: Command, settings: &Settings) -> Command {
    run.mut_args(|arg| match settings.get(arg.get_id().as_str()) {
        Some(setting) => arg.default_value(setting.value.clone()),
        None => arg,
    })
}

/// Validates each value separately with its flag's parser, so that an error can name the source.
fn check(run: &Command, settings: &Settings) -> Result<(), Error> {
    for (id, GivenValue { value, place }) in settings {
        let alone = all_optional(run.clone());
        let alone = alone.mut_arg(id, |arg| arg.default_value(value.clone()));
        if let Err(error) = alone.try_get_matches_from([run.get_name()]) {
            let text = error.to_string();
            let reason = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
            return Err(wrong(format_args!("{place}: {reason}")));
        }
    }
    Ok(())
}

/// The settings of a subcommand that the environment has.
fn of_environment(run: &Command, variable: impl Fn(&str) -> Option<OsString>) -> Settings {
    let setting = |(key, arg): (String, &Arg)| {
        let place = variable_of(&key);
        let value = variable(&place)?;
        let is_of_service = value.to_string_lossy().starts_with(ADDRESS_OF_SERVICE);
        (!is_of_service).then(|| (arg.get_id().to_string(), GivenValue { value, place }))
    };
    keyed(run).filter_map(setting).collect()
}

/// The settings in a TOML file. An unknown key is an error, since a typo must not pass for a
/// setting.
fn of_file(run: &Command, path: &Path) -> Result<Settings, Error> {
    let name = path.display();
    let text = fs::read_to_string(path).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => wrong(format_args!("{name} is not in UTF-8: convert it")),
        _ => wrong(format_args!("{name}: {error}")),
    })?;
    let place = |at: usize| format!("{name}, line {}", text[..at].matches('\n').count() + 1);
    let table = DeTable::parse(&text).map_err(|error| {
        let at = error.span().map_or(0, |span| span.start.min(text.len()));
        wrong(format_args!("{}: {}", place(at), error.message()))
    })?;
    let mut settings = Settings::new();
    for (key, value) in table.get_ref() {
        let place = place(key.span().start);
        let key = key.get_ref().as_ref();
        let Some((_, arg)) = keyed(run).find(|(known, _)| known == key) else {
            let nearest = nearest(run, key).map(|it| format!(", but there is '{it}'"));
            let nearest = nearest.unwrap_or_default();
            return Err(wrong(format_args!("{place}: there is no key '{key}'{nearest}")));
        };
        let value = text_of(value.get_ref(), false).ok_or_else(|| {
            wrong(format_args!("{place}: '{key}' must be a string, integer, boolean or list"))
        })?;
        settings.insert(arg.get_id().to_string(), GivenValue { value: value.into(), place });
    }
    Ok(settings)
}

/// Finds the documented key that is most similar to an unknown one.
fn nearest(run: &Command, wrong: &str) -> Option<String> {
    let shown = keyed(run).filter(|(_, arg)| !arg.is_hide_set());
    most_alike(shown.map(|(key, _)| key), wrong)
}

/// Formats a TOML value as a flag's value; `None` for a type that no flag takes. Strings inside
/// lists are quoted (`is_quoted`).
fn text_of(value: &DeValue<'_>, is_quoted: bool) -> Option<String> {
    Some(match value {
        DeValue::String(text) if is_quoted => serde_json::to_string(text).ok()?,
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => {
            i64::from_str_radix(number.as_str(), number.radix()).ok()?.to_string()
        }
        DeValue::Boolean(is_so) => is_so.to_string(),
        DeValue::Array(values) => {
            let texts = values.iter().map(|value| text_of(value.get_ref(), true));
            format!("[{}]", texts.collect::<Option<Vec<_>>>()?.join(","))
        }
        DeValue::Float(_) | DeValue::Datetime(_) | DeValue::Table(_) => return None,
    })
}

/// The items of `a:7000,b:7000`, or of a list as [`text_of`] writes it.
pub(crate) fn items(text: &str) -> impl Iterator<Item = &str> {
    let list = text.trim().strip_prefix("[\"").map_or(text, |list| list.trim_end_matches(']'));
    list.split(',').map(|item| item.trim().trim_matches('"')).filter(|item| !item.is_empty())
}

/// The error for a required argument that no source has given.
fn missing(arg: &Arg, file: Option<&Path>) -> Error {
    let key = key_of(arg);
    let file =
        file.map_or_else(|| "the file of --config".into(), |file| file.display().to_string());
    let name = arg.get_id().as_str().to_uppercase();
    let variable = variable_of(&key);
    let text = format!(
        "<{name}> is missing: pass it as an argument, as {variable}, or as '{key}' in {file}"
    );
    Error::raw(ErrorKind::MissingRequiredArgument, text + "\n")
}

fn wrong(text: impl Display) -> Error {
    Error::raw(ErrorKind::ValueValidation, format!("{text}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "\
# On all machines alike.
ip-address = '10.0.0.1'
port = 7001
partitions = [['10.0.0.1:7001', '10.0.0.2:7001'],
              ['10.0.0.2:7002']]

lanes = 2
data = '/data/file'
http-port = 0
max-memory = '2gb'
";

    /// Parses the arguments of `run` from a file, environment variables and flags.
    fn run(text: &str, variables: &[(&str, &str)], flags: &[&str]) -> Result<Run, String> {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let file = directory.path().join("flotilla.toml");
        fs::write(&file, text).expect("there is room");
        let words = ["flotilla", "run", "--config"].map(OsString::from).into_iter();
        let words = words.chain([file.clone().into()]).chain(flags.iter().map(OsString::from));
        let variable = |name: &str| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| value.into())
        };
        match arguments(words, variable) {
            Ok(Arguments { verb: Verb::Run(run) }) => Ok(run),
            Ok(other) => panic!("it is run, not {other:?}"),
            Err(error) => Err(error.to_string().replace(&file.display().to_string(), "FILE")),
        }
    }

    #[test]
    fn a_file_alone_is_enough() {
        let run = run(FILE, &[], &[]).expect("all is there");
        assert_eq!((run.ip_address.as_str(), run.port, run.node.lanes), ("10.0.0.1", 7001, 2));
        let lists = flotilla_shard::partitions::parse(&run.partitions).expect("it is a list");
        assert_eq!(lists, [vec!["10.0.0.1:7001", "10.0.0.2:7001"], vec!["10.0.0.2:7002"]]);
        assert_eq!((run.node.http_port, run.node.cluster_port), (Some(0), None));
        assert_eq!(run.node.limits.max_memory, Some(2 << 30));
    }

    #[test]
    fn flags_are_stronger_than_the_environment_and_that_than_the_file() {
        let data = |variables: &[_], flags: &[_]| {
            run(FILE, variables, flags).expect("all is there").node.data.expect("it is given")
        };
        let (variable, flag) = (("FLOTILLA_DATA", "/data/variable"), ["--data", "/data/flag"]);
        assert_eq!(data(&[], &[]), Path::new("/data/file"));
        assert_eq!(data(&[variable], &[]), Path::new("/data/variable"));
        assert_eq!(data(&[variable], &flag), Path::new("/data/flag"));
        assert_eq!(data(&[], &flag), Path::new("/data/flag"));
        assert_eq!(data(&[("FLOTILLA_DATA", "")], &[]), Path::new("/data/file"));
        let address = run(FILE, &[], &["10.0.0.2", "7002"]).expect("all is there");
        assert_eq!((address.ip_address.as_str(), address.port), ("10.0.0.2", 7002));
    }

    #[test]
    fn a_wrong_key_is_told_with_its_line_and_the_nearest_one() {
        for (wrong, nearest) in [
            ("http_port", ", but there is 'http-port'"),
            ("max-memroy", ", but there is 'max-memory'"),
            ("Lanes", ", but there is 'lanes'"),
            ("colour", ""),
            ("config", ""),
        ] {
            let text = format!("port = 7001\n\n{wrong} = 1\n");
            let told = run(&text, &[], &[]).expect_err("there is no such key");
            let expected = format!("FILE, line 3: there is no key '{wrong}'{nearest}\n");
            assert!(told.contains(&expected), "{told}");
        }
    }

    #[test]
    fn a_wrong_value_is_told_with_its_place() {
        for (text, variables, expected) in [
            ("port = 1\nlanes = 'two'", &[][..], "FILE, line 2: invalid value 'two' for '--lanes"),
            ("port = 1\nport = 2", &[], "FILE, line 2: duplicate key"),
            ("lanes = 1.5", &[], "FILE, line 1: 'lanes' must be a string, integer"),
            ("", &[("FLOTILLA_LANES", "0")], "FLOTILLA_LANES: invalid value '0' for '--lanes"),
        ] {
            let told = run(text, variables, &[]).expect_err("it is wrong");
            assert!(told.contains(expected), "{told}");
        }
        let told = run("port = 7001", &[], &["::1"]).expect_err("there is no list");
        assert!(told.contains(
            "pass it as an argument, as FLOTILLA_PARTITIONS, or as 'partitions' in FILE"
        ));
    }

    #[test]
    fn every_argument_has_a_key() {
        let command = Arguments::command();
        let verb = command.find_subcommand("run").expect("it is a verb");
        for (key, arg) in keyed(verb) {
            let is_known = |text: &str| !text.contains("there is no key");
            let told =
                run(&format!("{key} = 1"), &[], &[]).map_or_else(|told| told, |_| String::new());
            assert!(is_known(&told), "{told}");
            assert!(arg.get_long().is_none_or(|flag| flag == key));
        }
    }

    #[test]
    fn rows_of_the_table_are_keys_variables_and_flags() {
        let text = format!("{FILE}timeout = 5\nprotected-mode = true\nhz = 20\n");
        let variables = [("FLOTILLA_MAXMEMORY_CLIENTS", "1kb")];
        let flags = ["--slowlog-log-slower-than", "-1", "--timeout", "7"];
        let startup = run(&text, &variables, &flags).expect("all is there").node.startup;
        for (name, value) in [
            ("timeout", "7"),
            ("protected-mode", "yes"),
            ("hz", "20"),
            ("maxmemory-clients", "1024"),
            ("slowlog-log-slower-than", "-1"),
            ("data", "/data/file"),
        ] {
            assert_eq!(startup.setting(name), Some(value), "{name}");
        }
        let told = run("timeout = -1", &[], &[]).expect_err("it is negative");
        assert!(told.contains("FILE, line 1: invalid value '-1'"), "{told}");
    }

    /// `FLOTILLA_PORT=tcp://10.96.0.10:7001` is not the port of this node.
    #[test]
    fn variables_of_kubernetes_are_no_settings() {
        let service = ("FLOTILLA_PORT", "tcp://10.96.0.10:7001");
        assert_eq!(run(FILE, &[service], &[]).expect("all is there").port, 7001);
    }
}
