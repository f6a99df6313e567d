//! The HTTP port: liveness, readiness, status, metrics, a page, and shard snapshots for backups.
//!
//! The port has its own thread, so HTTP requests take no time from the lane. The handlers never
//! call the node. They read the state that the lane has published (`shared_state.rs`), so they
//! answer during the log's recovery and while the lane is stuck. Only a backup sends messages to
//! the lane (`backup.rs`).
//!
//! | path | needs |
//! |---|---|
//! | `/healthz`, `/readyz` | nothing, so that an orchestrator needs no credentials |
//! | `/status.json`, `/metrics`, the page | a user who may run `FLOTILLA STATUS` |
//! | `/backup/…` | a user who may run `PSYNC`, and `DUMP` on all keys |
//! | `/backup/0/…`, the meta shard | also `ACL LIST` |
//! | `/backup/pause/…` | also `CLIENT PAUSE` |
//!
//! A client gets only the health checks while protected mode refuses its address, or if it lacks a
//! required client certificate.
//!
//! Invariant: each handler but the health checks calls [`authorize`] before it does anything else.

use std::convert::Infallible;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::{FromRequestParts, Path, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use flotilla_node::top::Viewer;
use flotilla_node::{Freshness, HttpDenial, HttpResource, User, Users};
use flotilla_raft::Index;
use flotilla_shard::{META, ShardId};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::backup::{AdminEnd, Refusal};
use crate::config::ServerError;
use crate::limits::HTTP_CONNECTIONS_MAX;
use crate::shared_state::{PublishedUsers, SharedState};
use crate::text_log::{Level, log_line};
use crate::tls::{Session, Tls};
use crate::worker::spawn;
use crate::{http_log, metrics, page};

/// The header with an approximate upper bound on the size of a copy, bytes.
const BYTES_AT_MOST: &str = "flotilla-bytes-at-most";

/// A client that has not sent a whole request after this time is disconnected.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that reads nothing of the response for this long is disconnected.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before retrying a failed `accept`.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// A request waits this long for the node to confirm that its users are current.
const USERS_WAIT: Duration = Duration::from_millis(2_500);
/// The interval at which such a request looks at the published users.
const USERS_POLL: Duration = Duration::from_millis(10);

/// The body of a refusal while the lane has published nothing.
const STARTING: &str = "the node is starting\n";
/// The body of a refusal by protected mode.
const PROTECTED: &str = "protected mode serves only the loopback interface: set a password with \
    --password-file or, on a trusted network, set protected-mode to no\n";

/// Starts the thread that serves the port until the process ends. `listener` must be non-blocking.
pub(crate) fn start(
    listener: TcpListener,
    shared: Arc<SharedState>,
    backups: AdminEnd,
    tls: Option<Arc<Tls>>,
) -> Result<(), ServerError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(ServerError::system("can't start the admin thread"))?;
    spawn("admin", move || {
        if let Err(error) = runtime.block_on(serve(listener, shared, backups, tls)) {
            log_line(Level::Warning, format_args!("the HTTP port is closed: {error}"));
        }
    })
}

/// Builds the routes, and accepts connections for ever. Each connection is a task of this thread.
async fn serve(
    listener: TcpListener,
    shared: Arc<SharedState>,
    backups: AdminEnd,
    tls: Option<Arc<Tls>>,
) -> std::io::Result<()> {
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let health = Router::new()
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .with_state(Arc::clone(&shared));
    let mut status =
        Router::new().route("/status.json", get(status_json)).route("/page.json", get(page_json));
    for (path, kind, text) in page::FILES {
        let file = move |State(shared), requester| page_file(shared, requester, kind, text);
        status = status.route(path, get(file));
    }
    let status = status.with_state(Arc::clone(&shared));
    let figures = Router::new()
        .route("/metrics", get(metrics_text))
        .with_state((Arc::clone(&shared), tls.clone()));
    let copies = Router::new()
        .route("/backup/{shard}/{from}/{bytes_per_second}", post(backup))
        .route("/backup/moment", post(moment))
        .route("/backup/keep/{snapshots}", post(keep))
        .route("/backup/pause/{millis}", post(pause))
        .route("/backup/cut/{shards}", post(cut))
        .with_state((Arc::clone(&shared), Arc::new(backups)));
    let routes = health.clone().merge(status).merge(figures).merge(copies);
    let health = health.fallback(needs_certificate);
    let permits = Arc::new(Semaphore::new(HTTP_CONNECTIONS_MAX));
    loop {
        // The permit comes before the socket, so connections beyond the limit wait in the kernel's
        // backlog and take no file descriptor.
        let permit = Arc::clone(&permits).acquire_owned().await.map_err(std::io::Error::other)?;
        // An error such as a lack of descriptors would come again at once, so the loop pauses.
        let Ok((socket, client)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };
        let routes = http_log::logged(&routes, &shared, client).layer(Extension(client));
        let health = health.clone();
        let tls = tls.clone();
        let mut http = http1::Builder::new();
        // With `half_close`, a client that shuts down its sending half still gets its response.
        http.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT).half_close(true);
        // Without kernel support, a client that never reads keeps its connection.
        let _ = SockRef::from(&socket).set_tcp_user_timeout(Some(READ_TIMEOUT));
        tokio::spawn(async move {
            // Errors are ignored: a client may disconnect at any time.
            match handshake(socket, tls.as_deref()).await {
                Some(Accepted::Plain(socket)) => {
                    let service = TowerToHyperService::new(routes);
                    let _ = http.serve_connection(TokioIo::new(socket), service).await;
                }
                Some(Accepted::Tls { socket, is_trusted }) => {
                    let service =
                        TowerToHyperService::new(if is_trusted { routes } else { health });
                    let _ = http.serve_connection(TokioIo::new(socket), service).await;
                }
                None => {}
            }
            drop(permit);
        });
    }
}

/// An accepted connection, plain or TLS according to its first byte.
enum Accepted {
    Plain(TcpStream),
    Tls {
        socket: Box<TlsStream<TcpStream>>,
        /// Whether the client has presented a certificate, or needs none.
        is_trusted: bool,
    },
}

/// Runs the TLS handshake if the client begins one. Returns `None` if the client is too slow, fails
/// its handshake, or speaks plain HTTP to a node that requires TLS.
async fn handshake(socket: TcpStream, tls: Option<&Tls>) -> Option<Accepted> {
    let Some(tls) = tls else { return Some(Accepted::Plain(socket)) };
    let mut first = [0];
    timeout(REQUEST_TIMEOUT, socket.peek(&mut first)).await.ok()?.ok()?;
    if !Session::begins_handshake(&first) {
        return (!tls.is_required()).then_some(Accepted::Plain(socket));
    }
    let acceptor = TlsAcceptor::from(tls.current().for_http());
    let socket = timeout(REQUEST_TIMEOUT, acceptor.accept(socket)).await.ok()?.ok()?;
    // The handshake has verified any certificate, but lets a client without one pass.
    let is_trusted =
        !tls.asks_for_certificates() || socket.get_ref().1.peer_certificates().is_some();
    Some(Accepted::Tls { socket: Box::new(socket), is_trusted })
}

/// Rejects a client that lacks a required certificate. Only health checks are open to such clients.
async fn needs_certificate() -> impl IntoResponse {
    (StatusCode::FORBIDDEN, "a client certificate is required\n")
}

/// Responds with 200 while the lane runs turns.
async fn healthz(State(shared): State<Arc<SharedState>>) -> impl IntoResponse {
    if shared.is_alive() {
        (StatusCode::OK, "alive\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "the event loop has been stuck for 30 seconds\n")
    }
}

/// Responds with 200 if this node has loaded its replicas, can serve keys and neither stops nor
/// leaves; otherwise with 503 and the reasons.
///
/// The findings of the health assessment follow in more lines. A finding alone fails no check:
/// another node would serve no better, and a full node accepts deletes to free space.
async fn readyz(State(shared): State<Arc<SharedState>>) -> impl IntoResponse {
    match shared.status() {
        _ if shared.is_stopping() => (StatusCode::SERVICE_UNAVAILABLE, "stopping\n".to_owned()),
        None => {
            let percent = shared.recovered();
            let starting = format!("starting: {percent} % of the log is read\n");
            (StatusCode::SERVICE_UNAVAILABLE, starting)
        }
        // The last published status is old, and may still say that the node is ready.
        Some(_) if !shared.is_responsive() => {
            (StatusCode::SERVICE_UNAVAILABLE, "the event loop is not responding\n".to_owned())
        }
        Some(status) => {
            let is_ready = status.unready.is_empty();
            let findings = status.health.findings.into_iter().map(|finding| finding.text);
            let lines = is_ready.then(|| "ready".to_owned()).into_iter().chain(status.waiting_for);
            let code = if is_ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
            (code, lines.chain(findings).map(|line| line + "\n").collect())
        }
    }
}

/// Responds with the node's status as JSON.
async fn status_json(State(shared): State<Arc<SharedState>>, requester: Requester) -> Response {
    if let Err(refusal) = authorize(&shared, &requester, HttpResource::Status).await {
        return refusal;
    }
    let body = serde_json::to_string(&shared.status().unwrap_or_default())
        .expect("a status has only strings, numbers and lists");
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// Responds with a file of the status page.
async fn page_file(
    shared: Arc<SharedState>,
    requester: Requester,
    kind: &'static str,
    text: &'static str,
) -> Result<Response, Response> {
    authorize(&shared, &requester, HttpResource::Status).await?;
    Ok((
        [(header::CONTENT_TYPE, kind), (header::CONTENT_SECURITY_POLICY, page::SECURITY_POLICY)],
        text,
    )
        .into_response())
}

/// Responds with the data of the status page that the user may see.
async fn page_json(
    State(shared): State<Arc<SharedState>>,
    requester: Requester,
) -> Result<Response, Response> {
    let login = authorize(&shared, &requester, HttpResource::Status).await?;
    // Without a current status, the page shows the reason that `/readyz` gives.
    let (Some(status), Some(login)) = (shared.status().filter(|_| shared.is_responsive()), login)
    else {
        return Err(readyz(State(shared)).await.into_response());
    };
    // These parts name keys, and need permissions of their own. A refusal only omits the part.
    let (groups, slow_log, top) = tokio::join!(
        authorize(&shared, &requester, HttpResource::Groups),
        authorize(&shared, &requester, HttpResource::SlowLog),
        authorize(&shared, &requester, HttpResource::Top)
    );
    let permitted =
        page::Permitted { groups: groups.is_ok(), slow_log: slow_log.is_ok(), top: top.is_ok() };
    // Only the logins of these parts are known to be current.
    let (users, user) = top.or(slow_log).ok().flatten().unwrap_or(login);
    shared.page().is_wanted = true;
    // The copy keeps the lock short, since the lane waits for it.
    let data = shared.page().clone();
    let body =
        data.json(&status, Viewer { users: &users, user: &user, count: page::ROWS }, permitted);
    Ok((
        [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")],
        body.to_string(),
    )
        .into_response())
}

/// Responds with the node's metrics for Prometheus. Needs the same permission as the status.
async fn metrics_text(
    State((shared, tls)): State<(Arc<SharedState>, Option<Arc<Tls>>)>,
    requester: Requester,
) -> Response {
    if let Err(refusal) = authorize(&shared, &requester, HttpResource::Status).await {
        return refusal;
    }
    let Some(mut report) = shared.report() else {
        return (StatusCode::SERVICE_UNAVAILABLE, STARTING).into_response();
    };
    report.certificate_expires_at = tls.and_then(|tls| tls.current().expires_at());
    let text = metrics::text(report, shared.is_responsive());
    ([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response()
}

/// Streams a shard's snapshot that includes the entry at index `from`. Errors: 404 if the node has
/// no replica, 409 if another copy is in progress, 503 if no snapshot can be taken now.
async fn backup(
    State((shared, backups)): State<(Arc<SharedState>, Arc<AdminEnd>)>,
    Path((shard, from, bytes_per_second)): Path<(u32, u64, u64)>,
    requester: Requester,
) -> Response {
    let shard = ShardId(shard);
    let resource = if shard == META { HttpResource::MetaShard } else { HttpResource::DataShard };
    if let Err(refusal) = authorize(&shared, &requester, resource).await {
        return refusal;
    }
    match backups.copy(shard, Index(from), bytes_per_second).await {
        Ok(copy) => {
            let headers = [
                (header::CONTENT_TYPE.as_str(), "application/octet-stream".to_owned()),
                (BYTES_AT_MOST, copy.bytes_at_most.to_string()),
            ];
            (headers, Body::new(copy.body)).into_response()
        }
        Err(refusal) => refused(&refusal).into_response(),
    }
}

/// Has the leaders of all data shards begin their snapshots at one cut. Responds with each
/// snapshot's shard, node and index.
async fn moment(
    State((shared, backups)): State<(Arc<SharedState>, Arc<AdminEnd>)>,
    requester: Requester,
) -> Response {
    if let Err(refusal) = authorize(&shared, &requester, HttpResource::DataShard).await {
        return refusal;
    }
    backups.make_cut().await.map_err(|it| refused(&it)).into_response()
}

/// Keeps the files of the listed snapshots, such as `1:90,4:17`, until the client disconnects.
async fn keep(
    State((shared, backups)): State<(Arc<SharedState>, Arc<AdminEnd>)>,
    Path(snapshots): Path<String>,
    requester: Requester,
) -> Response {
    if let Err(refusal) = authorize(&shared, &requester, HttpResource::DataShard).await {
        return refusal;
    }
    let parse = |name: &str| {
        let (shard, index) = name.split_once(':')?;
        Some((ShardId(shard.parse().ok()?), Index(index.parse().ok()?)))
    };
    let Some(snapshots) = snapshots.split(',').map(parse).collect() else {
        let text = "name snapshots by shard and index, as in 1:90,4:17\n";
        return (StatusCode::BAD_REQUEST, text).into_response();
    };
    backups.keep(snapshots).await.map(Body::new).map_err(|it| refused(&it)).into_response()
}

/// Pauses the commands on keys of this node's clients, for a backup below feature level 6.
async fn pause(
    State((shared, backups)): State<(Arc<SharedState>, Arc<AdminEnd>)>,
    Path(millis): Path<u64>,
    requester: Requester,
) -> Response {
    if let Err(refusal) = authorize(&shared, &requester, HttpResource::Pause).await {
        return refusal;
    }
    backups.pause(Duration::from_millis(millis)).map_err(|it| refused(&it)).into_response()
}

/// Begins snapshots of the listed shards, such as `1,4,7`, during that pause. Responds with their
/// indexes, and keeps their files until the client disconnects.
async fn cut(
    State((shared, backups)): State<(Arc<SharedState>, Arc<AdminEnd>)>,
    Path(shards): Path<String>,
    requester: Requester,
) -> Response {
    if let Err(refusal) = authorize(&shared, &requester, HttpResource::DataShard).await {
        return refusal;
    }
    let Ok(shards) = shards.split(',').map(|it| it.parse().map(ShardId)).collect() else {
        return (StatusCode::BAD_REQUEST, "name shards by number, as in 1,4,7\n").into_response();
    };
    backups.cut(shards).await.map(Body::new).map_err(|it| refused(&it)).into_response()
}

/// The sender of a request.
struct Requester {
    /// Whether the request has come from a loopback address.
    is_local: bool,
    /// Whether the method is `POST`, as for all routes of backups.
    is_post: bool,
    headers: HeaderMap,
}

impl<S: Sync> FromRequestParts<S> for Requester {
    type Rejection = Infallible;

    fn from_request_parts(
        parts: &mut Parts,
        _: &S,
    ) -> impl Future<Output = Result<Self, Infallible>> {
        let client = parts.extensions.get::<SocketAddr>();
        let is_local = client.is_some_and(|client| client.ip().to_canonical().is_loopback());
        let (is_post, headers) = (parts.method == Method::POST, parts.headers.clone());
        std::future::ready(Ok(Self { is_local, is_post, headers }))
    }
}

/// Checks a request's address, login and permissions. Returns all users and the request's, unless
/// the node is starting. The error is the response for the client.
///
/// The published users count only while the node's metadata lease holds, which promises that they
/// include every acknowledged change (P19). Otherwise a revoked password could still fetch a
/// backup. The status is the exception, since operators need it most from a node that is cut off or
/// stuck. Such a node checks a request for its status against the last users that it knows.
async fn authorize(
    shared: &SharedState,
    requester: &Requester,
    resource: HttpResource,
) -> Result<Option<(Arc<Users>, Arc<User>)>, Response> {
    // A foreign web page can make a browser on this machine send a request, which would pass for
    // the operator's. A browser names that page in each `POST`, and the tools name none.
    if requester.headers.contains_key(header::ORIGIN) && requester.is_post {
        return Err((StatusCode::FORBIDDEN, "a web page may not take backups\n").into_response());
    }
    let deadline = Instant::now() + USERS_WAIT;
    let unavailable = |text| (StatusCode::SERVICE_UNAVAILABLE, text).into_response();
    let users = loop {
        let Some(PublishedUsers { users, freshness, current_until, is_protected }) = shared.users()
        else {
            // The lane publishes users before its first status, so the status is still empty.
            return if resource == HttpResource::Status {
                Ok(None)
            } else {
                Err(unavailable(STARTING))
            };
        };
        // The mode belongs to these very users: the password may go while a request waits here.
        if is_protected && !requester.is_local {
            return Err((StatusCode::FORBIDDEN, PROTECTED).into_response());
        }
        let now = Instant::now();
        // A node that is cut off can't renew its lease, so waiting would not help.
        let gives_up = freshness == Freshness::CutOff || now >= deadline;
        if now < current_until || (gives_up && resource == HttpResource::Status) {
            break users;
        }
        if gives_up {
            let text = "this node can't confirm the cluster's users: ask another node\n";
            return Err(unavailable(text));
        }
        tokio::time::sleep(USERS_POLL).await;
    };
    let login = requester.headers.get(header::AUTHORIZATION);
    let login = login.and_then(|it| credentials(it.as_bytes()));
    let login = login.as_ref().map(|(name, password)| (&name[..], &password[..]));
    let user = users.check_http(login, resource).cloned();
    user.map(|user| Some((users, user))).map_err(|denial| match denial {
        HttpDenial::Unauthenticated => {
            let challenge = [(header::WWW_AUTHENTICATE, "Basic realm=\"flotilla\"")];
            let text = "a user name and password are required\n";
            (StatusCode::UNAUTHORIZED, challenge, text).into_response()
        }
        HttpDenial::Forbidden => {
            (StatusCode::FORBIDDEN, "this user lacks permission for this path\n").into_response()
        }
    })
}

/// Parses the name and password of a header `Authorization: Basic …` [RFC 7617].
/// Returns `None` for another scheme or a malformed value.
pub(crate) fn credentials(header: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    const SCHEME: &[u8] = b"basic ";
    let (scheme, text) = header.split_at_checked(SCHEME.len())?;
    if !scheme.eq_ignore_ascii_case(SCHEME) {
        return None;
    }
    let both = BASE64_STANDARD.decode(text.trim_ascii()).ok()?;
    // A password may contain colons, so the first colon ends the name.
    let colon = both.iter().position(|byte| *byte == b':')?;
    Some((both[..colon].to_vec(), both[colon + 1..].to_vec()))
}

/// Returns the status code and the body for a refused backup request.
fn refused(refusal: &Refusal) -> (StatusCode, String) {
    match refusal {
        Refusal::NotHere(shard) => {
            (StatusCode::NOT_FOUND, format!("this node has no replica of shard {shard}\n"))
        }
        Refusal::Busy => {
            (StatusCode::CONFLICT, "another backup is being taken from this node\n".to_owned())
        }
        Refusal::NotNow(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_names_user_and_password() {
        let both = |name: &str, password: &str| Some((name.into(), password.into()));
        assert_eq!(credentials(b"Basic ZGVmYXVsdDpwdw=="), both("default", "pw"));
        assert_eq!(credentials(b"basic YTo6Yg=="), both("a", ":b"));
        for wrong in
            ["", "Basic ", "Basic ZGVm", "Basic ZGVmYXVsdDpwdw", "Bearer YTo6Yg==", "Basic ???="]
        {
            assert_eq!(credentials(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
