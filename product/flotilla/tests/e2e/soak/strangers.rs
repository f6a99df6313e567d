//! Users that come and go, and clients that must get no answer.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use flotilla_resp::Value;

use super::ledger::Ledger;
use super::session::{Outcome, Session, Setback, claim};
use super::workloads::Workload;
use crate::support::{Cluster, ClusterExt as _};

/// A guest lives through so many steps, so that some are deleted while a node is down.
const GUEST_STEPS: usize = 2;
/// A stranger waits so long for a node that starts.
const START_WITHIN: Duration = Duration::from_secs(5);

pub(super) fn all() -> Vec<Workload> {
    vec![
        Workload::new("guests", 3, guests()),
        Workload::new("strangers", 2, |session, ledger| knock(&mut session.anonymous(), ledger)),
    ]
}

/// Knocks at a starting node from the moment at which it listens.
pub(super) fn await_node(mut stranger: Session, ledger: &Ledger) {
    let until = Instant::now() + START_WITHIN;
    while stranger.connect().is_err() && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(1));
    }
    match knock(&mut stranger, ledger) {
        Ok(()) => ledger.saw("strangers at starting nodes"),
        Err(Setback::Wrong(text)) => ledger.report("strangers at starting nodes", &text),
        Err(_) => {}
    }
}

/// Tries commands without a login, with the replaced password, and as deleted users.
fn knock(stranger: &mut Session, ledger: &Ledger) -> Outcome {
    let guests = ledger.deleted_users();
    let mut logins: Vec<_> = guests.iter().map(|guest| vec!["AUTH", guest, "visiting"]).collect();
    logins.push(vec!["AUTH", Cluster::PASSWORD]);
    // The first command of a connection takes another path than later ones.
    logins.push(vec!["GET", "account:string"]);
    let first = stranger.random.position(logins.len());
    logins.rotate_left(first);
    let write = || vec!["SET", "forbidden", "1"];
    let commands: Vec<_> = logins.into_iter().flat_map(|login| [login, write()]).collect();
    // A node that is cut off takes a login by the users that it knows, so that an operator can ask
    // for its status (P19). The write behind each login shows whether that login counts.
    let replies = commands.iter().zip(stranger.exchange(&commands)?);
    for (command, reply) in replies.filter(|(command, _)| command[0] != "AUTH") {
        let node = &stranger.address;
        claim!(matches!(reply, Value::Error(_)), "{node} answers {command:?} with {reply:?}");
    }
    Ok(())
}

/// Creates a user, who logs in on any node, and deletes an earlier one, who is then locked out.
fn guests() -> impl FnMut(&mut Session, &Ledger) -> Outcome {
    let mut guests: VecDeque<(String, Session)> = VecDeque::new();
    move |session, ledger| {
        if guests.len() > GUEST_STEPS {
            session.run(&format!("ACL DELUSER {}", guests[0].0))?;
            let (name, mut guest) = guests.pop_front().expect("there are guests");
            ledger.note_deletion(&name);
            let reply = guest.run("SET forbidden 1");
            claim!(reply.is_err(), "{} serves the deleted user {name}", guest.address);
        }
        // After an unknown outcome the user may appear at any time, so its name is not used again.
        let name = format!("guest:{}", session.step);
        session.run(&format!("ACL SETUSER {name} on >visiting ~* +get +set"))?;
        let guest = session.anonymous().logged_in(&name, "visiting");
        guests.push_back((name, guest));
        let (_, guest) = guests.back_mut().expect("it was added");
        guest.run("GET account:string").map(drop)
    }
}
