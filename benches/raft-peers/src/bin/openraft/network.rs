//! openraft's links: a connection for each vote, and one for each pipelined stream of appends.

use std::pin::pin;

use futures_util::{Stream, StreamExt as _, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{LogIdOf, SnapshotOf, VoteOf};
use openraft::{EmptyNode, RaftNetworkFactory, RaftNetworkV2};
use raft_peers::address;
use raft_peers::links::{Packets, connect, put_packet, split};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::task::JoinSet;

use crate::{Raft, Types};

/// The most packets that share one write to a socket.
const PACKETS_MAX: usize = 64;

/// The first packet of a connection.
#[derive(Serialize, Deserialize)]
enum Opening {
    Vote(VoteRequest<Types>),
    Appends,
}

/// An [`AppendResult`] that can be serialized.
#[derive(Serialize, Deserialize)]
enum AppendReply {
    Matched(Option<LogIdOf<Types>>),
    Conflict(LogIdOf<Types>),
    HigherVote(VoteOf<Types>),
}

impl AppendReply {
    fn of(result: AppendResult<Types>) -> Self {
        match result {
            Ok(matched) => Self::Matched(matched),
            Err(AppendError::Conflict { log_id, .. }) => Self::Conflict(log_id),
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    fn result(self) -> AppendResult<Types> {
        match self {
            Self::Matched(matched) => Ok(matched),
            Self::Conflict(log_id) => Err(AppendError::Conflict { log_id, hint: None }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        }
    }
}

pub(crate) fn encode(value: &impl Serialize, out: &mut Vec<u8>) {
    postcard::to_extend(value, out).expect("memory");
}

async fn receive<T: DeserializeOwned>(packets: &mut Packets) -> Option<T> {
    Some(postcard::from_bytes(&packets.next().await?).expect("a valid packet"))
}

fn receive_all<T: DeserializeOwned + Send>(packets: Packets) -> impl Stream<Item = T> + Send {
    stream::unfold(packets, |mut packets| async move {
        let value = receive(&mut packets).await?;
        Some((value, packets))
    })
}

async fn send_all<T: Serialize>(writer: &mut OwnedWriteHalf, values: impl Stream<Item = T>) {
    let mut chunks = pin!(values.ready_chunks(PACKETS_MAX));
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.next().await {
        bytes.clear();
        for value in chunk {
            put_packet(&mut bytes, |out| encode(&value, out));
        }
        if writer.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

/// Answers the peers' requests.
pub(crate) async fn serve(raft: &'static Raft, listener: TcpListener) {
    loop {
        let (mut packets, mut writer) = split(listener.accept().await.expect("a peer").0);
        tokio::spawn(async move {
            match receive::<Opening>(&mut packets).await {
                Some(Opening::Vote(request)) => {
                    let response = raft.vote(request).await.expect("the node runs");
                    send_all(&mut writer, stream::iter([response])).await;
                }
                Some(Opening::Appends) => {
                    let requests = receive_all::<AppendEntriesRequest<Types>>(packets).boxed();
                    let results = raft.stream_append(requests);
                    let answers =
                        results.map(|it| AppendReply::of(it.expect("the node runs"))).boxed();
                    send_all(&mut writer, answers).await;
                }
                None => {}
            }
        });
    }
}

pub(crate) struct Network {
    pub(crate) first_port: u64,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> Peer {
        Peer { address: address(self.first_port, target) }
    }
}

pub(crate) struct Peer {
    address: String,
}

impl Peer {
    async fn open(&self, opening: Opening) -> (Packets, OwnedWriteHalf) {
        let (packets, mut writer) = connect(&self.address).await;
        send_all(&mut writer, stream::iter([opening])).await;
        (packets, writer)
    }
}

fn closed() -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string("the link is closed"))
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = u64;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let (mut packets, mut writer) = self.open(Opening::Appends).await;
        send_all(&mut writer, stream::iter([request])).await;
        receive::<AppendReply>(&mut packets).await.map(AppendReply::result).ok_or_else(closed)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let (packets, mut writer) = self.open(Opening::Appends).await;
            let mut sender = JoinSet::new();
            sender.spawn(async move { send_all(&mut writer, requests).await });
            let results = receive_all::<AppendReply>(packets).map(move |answer| {
                // The sender ends when openraft drops this stream.
                let _ = &sender;
                Ok(answer.result())
            });
            let results: BoxStream<'s, _> = Box::pin(results);
            Ok(results)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let (mut packets, _writer) = self.open(Opening::Vote(request)).await;
        receive(&mut packets).await.ok_or_else(closed)
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: SnapshotOf<Types, u64>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        eprintln!("a follower has fallen behind the log, so this run is void");
        std::process::exit(1)
    }
}
