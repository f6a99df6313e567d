//! Authorizes a node's HTTP requests; `server/admin.rs` is the caller.
//!
//! HTTP uses the same ACL users as the Redis protocol. Each resource stands for the commands that
//! reveal or do the same, and a user gets the resource only if the user may run all of them. A
//! request without credentials runs as `default`, if that user is on and needs no password.

use std::sync::Arc;

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::resolve;

use crate::user::User;
use crate::users::Users;

/// The resource that an HTTP client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpResource {
    /// The output of `FLOTILLA STATUS`.
    Status,
    /// A snapshot of a data shard, with the names and values of its keys in all databases.
    DataShard,
    /// A snapshot of the meta shard, which also has the users with their password hashes.
    MetaShard,
    /// A pause of the node's clients, for a backup.
    Pause,
    /// The output of `FLOTILLA SHARDING`.
    Groups,
    /// The output of `SLOWLOG GET`.
    SlowLog,
    /// The output of `FLOTILLA TOP`.
    Top,
}

impl HttpResource {
    /// The commands that a user must be allowed.
    fn commands(self) -> &'static [&'static str] {
        match self {
            Self::Status => &["FLOTILLA STATUS"],
            Self::Groups => &["FLOTILLA SHARDING"],
            Self::SlowLog => &["SLOWLOG GET"],
            Self::Top => &["FLOTILLA TOP"],
            Self::DataShard => &["DUMP key", "PSYNC ? -1"],
            Self::MetaShard => &["DUMP key", "PSYNC ? -1", "ACL LIST"],
            Self::Pause => &["DUMP key", "PSYNC ? -1", "CLIENT PAUSE 0"],
        }
    }
}

/// The reason why an HTTP request is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpDenial {
    /// The request lacks a valid user name and password.
    Unauthenticated,
    /// The user lacks permission for the resource.
    Forbidden,
}

impl Users {
    /// Authorizes an HTTP request. `login` holds the request's user name and password, if any.
    /// Returns that user.
    pub fn check_http(
        &self,
        login: Option<(&[u8], &[u8])>,
        resource: HttpResource,
    ) -> Result<&Arc<User>, HttpDenial> {
        let user = match login {
            Some((name, password)) => self.authenticate(name, password),
            None => Some(self.default_user()).filter(|it| it.is_on() && it.needs_no_password()),
        };
        let user: &Arc<User> = user.ok_or(HttpDenial::Unauthenticated)?;
        if resource.commands().iter().all(|command| self.allows(user, command)) {
            Ok(user)
        } else {
            Err(HttpDenial::Forbidden)
        }
    }

    /// Whether a user may run a command. A key in the command stands for all keys.
    pub fn allows(&self, user: &User, command: &str) -> bool {
        let words: Vec<_> = command.split(' ').map(str::as_bytes).collect();
        let request = ArgsBuf::from_slices(&words);
        let Ok(spec) = resolve(request.as_args()) else { return false };
        // An operator who has renamed or removed the command wants to hide its data.
        if self.renames.has_renamed(spec) {
            return false;
        }
        if spec.has_keys() {
            user.may_with_all_keys(spec, request.as_args())
        } else {
            user.check(spec, request.as_args()).is_ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::HttpResource::{DataShard, MetaShard, Pause, Status};
    use super::*;
    use crate::PasswordHash;

    #[test]
    fn removed_command_closes_its_route() {
        let mut renames = crate::Renames::default();
        renames.rename(b"SLOWLOG", b"").expect("the command exists");
        let mut users = Users::default();
        users.set_renames(&renames);
        assert_eq!(users.check_http(None, HttpResource::SlowLog), Err(HttpDenial::Forbidden));
        assert!(users.check_http(None, Status).is_ok());
    }

    #[test]
    fn data_is_for_those_who_may_have_it() {
        let mut users = Users::default();
        assert!(users.check_http(None, MetaShard).is_ok());
        users = Users::new(Some(PasswordHash::of(b"secret")));
        assert_eq!(users.check_http(None, Status), Err(HttpDenial::Unauthenticated));
        let check = |users: &Users, name: &str, password: &str, resource| {
            users.check_http(Some((name.as_bytes(), password.as_bytes())), resource).map(drop)
        };
        assert_eq!(check(&users, "default", "guess", Status), Err(HttpDenial::Unauthenticated));
        assert_eq!(check(&users, "default", "secret", MetaShard), Ok(()));
        let all = [Status, DataShard, MetaShard, Pause];
        for (rules, allowed) in [
            ("+flotilla|status", &[Status][..]),
            ("+@read ~*", &[]),
            ("+@all ~a*", &[Status]),
            ("+@all -@admin ~*", &[Status]),
            ("+dump +psync %R~*", &[DataShard]),
            ("+dump +psync +acl|list %R~*", &[DataShard, MetaShard]),
            ("+dump +psync +client|pause %R~*", &[DataShard, Pause]),
            ("~a* +flotilla (+@all ~*)", &all),
        ] {
            let user = User::from_rules(b"ann", format!("on nopass {rules}").as_bytes());
            users.set(user.expect("they are rules"));
            let got: Vec<_> =
                all.into_iter().filter(|it| check(&users, "ann", "", *it).is_ok()).collect();
            assert_eq!(got, allowed, "{rules}");
        }
    }
}
