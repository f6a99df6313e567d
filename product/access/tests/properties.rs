//! Properties that hold for users under any sequence of ACL rules.

mod rules;

use flotilla_access::{User, Users};
use proptest::prelude::*;

/// A user after requests, of which those with a wrong rule count for nothing.
fn after(name: &str, requests: &[Vec<String>]) -> User {
    requests.iter().fold(User::new(name.as_bytes()), |user, rules| {
        user.with_rules(rules.iter().map(String::as_bytes)).unwrap_or(user)
    })
}

proptest! {
    #[test]
    fn the_rules_that_describe_a_user_make_it_again(requests in rules::requests()) {
        let user = after("ann", &requests);
        let rules = user.rules();
        let again = User::new(b"ann").with_rules(rules.split(|byte| *byte == b' '));
        prop_assert_eq!(&again.expect("they are rules"), &user);

        let mut users = Users::default();
        users.set(user);
        users.set(after("default", &requests[1..]));
        let mut read = Users::default();
        read.read_text(&users.to_text()).expect("it is a users file");
        prop_assert_eq!(read, users);
    }

    #[test]
    fn any_bytes_are_rules_or_an_error(rules in prop::collection::vec(any::<Vec<u8>>(), 0..5)) {
        if let Ok(user) = User::new(b"ann").with_rules(rules.iter().map(Vec::as_slice)) {
            let rules = user.rules();
            let again = User::new(b"ann").with_rules(rules.split(|byte| *byte == b' '));
            prop_assert_eq!(again.expect("they are rules"), user);
        }
    }

    #[test]
    fn any_text_is_a_users_file_or_an_error(text in "(user [ab] (on|~a|[ -~]{1,5}) ?\n?){0,4}") {
        let mut users = Users::default();
        if users.read_text(text.as_bytes()).is_err() {
            prop_assert_eq!(users, Users::default());
        }
    }
}

#[test]
fn word_that_would_close_its_selector_is_refused() {
    let ann = User::new(b"ann");
    assert!(ann.with_rules([b"(~a) +@all -get)".as_slice()]).is_err());
    let ann = ann.with_rules([b"(~a[)] +@all -get)".as_slice()]).expect("it is a rule");
    assert_eq!(User::from_rules(b"ann", &ann.rules()), Ok(ann));
}

#[test]
fn pattern_after_a_star_survives_the_stored_text() {
    for rules in ["%RW~* ~a", "%R~* ~a %W~*", "(%RW~* ~a)"] {
        let words = rules.split(' ').map(str::as_bytes);
        let ann = User::new(b"ann").with_rules(words).expect("they are rules");
        assert_eq!(User::from_rules(b"ann", &ann.rules()), Ok(ann), "{rules}");
    }
}
