//! Reads the settings of a store as AWS's tools do: from the variables `AWS_…`, and then from a
//! profile in `~/.aws/credentials` and `~/.aws/config`.
//!
//! `AWS_PROFILE` chooses the profile, and `AWS_SHARED_CREDENTIALS_FILE` and `AWS_CONFIG_FILE` name
//! other files. Only a profile with keys gives credentials.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use configparser::ini::Ini;
use flotilla_server::read_small_file;

/// Settings by the names of their variables.
pub(super) type Variables = BTreeMap<String, String>;

/// The keys of a profile that together are credentials. Each is also a variable, in capitals.
const KEYS: [&str; 3] = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];
/// Credentials in the environment come before those of a profile.
const OTHER_CREDENTIALS: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_WEB_IDENTITY_TOKEN_FILE"];
/// The other keys of a profile, each with the variables that come before it.
const SETTINGS: [(&str, &[&str]); 3] = [
    ("region", &["AWS_REGION", "AWS_DEFAULT_REGION"]),
    ("endpoint_url", &["AWS_ENDPOINT_URL", "AWS_ENDPOINT"]),
    ("ca_bundle", &["AWS_CA_BUNDLE"]),
];
/// The keys by which a profile gets its credentials from elsewhere.
const UNSUPPORTED: [&str; 4] = ["role_arn", "credential_process", "sso_session", "sso_start_url"];

/// The variables of a process, and the files that they name.
#[derive(Clone)]
pub(super) struct Profile {
    variables: Variables,
    credentials: Option<PathBuf>,
    config: Option<PathBuf>,
}

impl Profile {
    /// Finds the files. An empty variable counts as unset.
    pub(super) fn new(mut variables: Variables) -> Self {
        variables.retain(|name, value| {
            !value.is_empty() && (name.starts_with("AWS_") || name == "HOME")
        });
        let home = variables.remove("HOME").map(PathBuf::from);
        let file = |variable: &str, default: &str| {
            let path = variables.get(variable).map_or(default, String::as_str);
            match path.strip_prefix("~/") {
                Some(in_home) => home.as_ref().map(|home| home.join(in_home)),
                None => Some(PathBuf::from(path)),
            }
        };
        let credentials = file("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials");
        let config = file("AWS_CONFIG_FILE", "~/.aws/config");
        Self { variables, credentials, config }
    }

    /// The files of the profile, which need not exist. `/dev/null` stands for no file.
    pub(super) fn files(&self) -> impl Iterator<Item = PathBuf> {
        let files = self.credentials.iter().chain(&self.config);
        files.filter(|file| **file != *"/dev/null").cloned()
    }

    /// Reads the files, and returns the variables with the settings that the profile adds.
    pub(super) fn read(&self) -> anyhow::Result<Variables> {
        let mut variables = self.variables.clone();
        let chosen = self.variables.get("AWS_PROFILE");
        let name = chosen.map_or("default", String::as_str);
        let mut profile = section(self.config.as_deref(), name)?;
        profile.extend(section(self.credentials.as_deref(), name)?);
        for (key, names) in SETTINGS {
            if let Some(value) = profile.get(key)
                && !names.iter().any(|name| variables.contains_key(*name))
            {
                variables.insert(names[0].to_owned(), value.clone());
            }
        }
        if OTHER_CREDENTIALS.iter().any(|name| variables.contains_key(*name)) {
            return Ok(variables);
        }
        // The role of the machine must not stand in for the identity that a profile asks for.
        ensure!(
            chosen.is_none() || !profile.is_empty(),
            "AWS_PROFILE names '{name}', which neither ~/.aws/credentials nor ~/.aws/config has"
        );
        if let Some(key) = UNSUPPORTED.iter().find(|key| profile.contains_key(**key)) {
            let fault = format!(
                "the AWS profile '{name}' has {key}, which is not supported: set the variables \
                 that `aws configure export-credentials --format env` prints"
            );
            ensure!(chosen.is_none(), fault);
            flotilla_server::warn(format_args!("{fault}; trying the role of this machine"));
            return Ok(variables);
        }
        ensure!(
            profile.contains_key(KEYS[0]) == profile.contains_key(KEYS[1]),
            "the AWS profile '{name}' needs both {} and {}",
            KEYS[0],
            KEYS[1]
        );
        for key in KEYS {
            variables.extend(profile.remove(key).map(|value| (key.to_uppercase(), value)));
        }
        Ok(variables)
    }
}

/// The keys of a profile in one file, in lower case; none if there is no such file or profile.
fn section(file: Option<&Path>, name: &str) -> anyhow::Result<Variables> {
    let Some(file) = file else { return Ok(Variables::new()) };
    let unreadable = || format!("can't read {}", file.display());
    let bytes = match read_small_file(file) {
        // A service may have a home directory that it can't enter.
        Err(error) if error.kind() == ErrorKind::NotFound || !file.exists() => Vec::new(),
        read => read.with_context(unreadable)?,
    };
    let text = String::from_utf8(bytes).context("save it as UTF-8").with_context(unreadable)?;
    let mut ini = Ini::new_cs();
    // Indented lines belong to a setting such as `s3 =`, and a secret may have any sign.
    ini.set_multiline(true);
    ini.set_inline_comment_symbols(Some(&[]));
    let all = ini.read(text.replace('\r', "\n")).map_err(|error| anyhow!(error));
    let mut all = all.with_context(unreadable)?;
    let keys = all.remove(&format!("profile {name}")).or_else(|| all.remove(name));
    let set = keys.into_iter().flatten().filter_map(|(key, value)| {
        Some((key.to_lowercase(), value.filter(|value| !value.is_empty())?))
    });
    Ok(set.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CREDENTIALS: &str = "[default]\naws_access_key_id = a\naws_secret_access_key = b#;=\n\n\
        ; for backups\n[Backup]\nAWS_ACCESS_KEY_ID=c\naws_secret_access_key=d\n\
        aws_session_token=e\n\
        [half]\naws_access_key_id = f\n";
    const CONFIG: &str = "[default]\nregion = one\ns3 =\n  region = nested\n\
        [profile Backup]\nregion = two\n[profile sso]\nsso_session = ours\n";

    /// The values of the settings, in the order of their names, or else the error.
    fn settings(save: fn(&str) -> String, variables: &[(&str, &str)]) -> String {
        let home = tempfile::tempdir().expect("a directory for the test");
        let folder = home.path().join(".aws");
        std::fs::create_dir(&folder).expect("there is room");
        std::fs::write(folder.join("credentials"), save(CREDENTIALS)).expect("there is room");
        std::fs::write(folder.join("config"), save(CONFIG)).expect("there is room");
        let home = home.path().to_string_lossy();
        let variables = [variables, &[("HOME", &home)]].concat();
        let variables = variables.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        match Profile::new(variables.collect()).read() {
            Ok(settings) => settings.into_values().collect::<Vec<_>>().join(" "),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn profile_adds_what_the_variables_lack() {
        let of_windows = |text: &str| format!("\u{feff}{}", text.replace('\n', " \r\n"));
        let indented = |text: &str| text.replace('\n', "\n\t");
        for save in [str::to_owned, of_windows, indented] {
            assert_eq!(settings(save, &[("AWS_ACCESS_KEY_ID", "")]), "a one b#;=");
            assert_eq!(settings(save, &[("AWS_PROFILE", "Backup")]), "c Backup two d e");
        }
        let own = [("AWS_ACCESS_KEY_ID", "x"), ("AWS_DEFAULT_REGION", "y")];
        assert_eq!(settings(str::to_owned, &own), "x y");
        for (name, error) in [("none", "neither"), ("half", "needs both"), ("sso", "not supported")]
        {
            let said = settings(str::to_owned, &[("AWS_PROFILE", name)]);
            assert!(said.contains(error), "{said}");
        }
    }
}
