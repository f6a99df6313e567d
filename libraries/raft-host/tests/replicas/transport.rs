//! Links over a transport of the user's own.

#[path = "../../examples/shared_port.rs"]
#[expect(dead_code, reason = "the test calls `start_node` instead of `main`")]
mod shared_port;

use flotilla_raft_host::Failure;
use tokio::io::{self, DuplexStream};

use crate::api::{founders, start};
use crate::free_port;

#[tokio::test]
async fn groups_share_a_port_and_keep_their_states_apart() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let addresses = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let mut nodes = Vec::new();
    for address in &addresses {
        let node = shared_port::start_node(&root.path().join(address), address, &addresses).await;
        nodes.push(node.expect("the node starts"));
    }
    // Group N counts to N + 1, at changing nodes.
    for (group, goal) in (1..=4).enumerate() {
        for count in 1..=goal {
            let reply = nodes[count % 3][group].propose("").await;
            assert_eq!(reply, Ok(count.to_string().into_bytes()));
        }
    }
    // The other groups keep the port when one replica stops.
    assert_eq!(nodes[0][0].stop().await, Ok(()));
    assert_eq!(nodes[1][0].propose("").await, Ok(b"2".to_vec()));
    assert_eq!(nodes[0][3].propose("").await, Ok(b"5".to_vec()));
}

/// A transport that reaches nobody.
struct Unplugged;

impl flotilla_raft_host::Transport for Unplugged {
    type Stream = DuplexStream;

    async fn connect(&self, _: &str) -> io::Result<DuplexStream> {
        tokio::task::yield_now().await;
        panic!("no cable")
    }

    async fn accept(&self) -> io::Result<DuplexStream> {
        std::future::pending().await
    }
}

#[tokio::test]
async fn replica_with_a_transport_opens_no_port_and_reports_its_failures() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let [config] = founders(root.path());
    let mut config = config.with_transport(Unplugged);
    let _taken = std::net::TcpListener::bind(&config.address).expect("the port is free");
    let replica = start(&config).await;
    assert_eq!(replica.propose("a").await, Ok(b"1".to_vec()));
    let refused = replica.add_voter("peer:1").await.expect_err("the transport panics");
    assert!(refused.to_string().contains("peer:1 is unreachable: panicked: no cable"), "{refused}");
    assert_eq!(replica.stop().await, Ok(()));

    config.listen = Some(config.address.clone());
    let refused = crate::api::failure(config).await;
    assert!(matches!(&refused, Failure::Config(text) if text.contains("listen")), "{refused}");
}
