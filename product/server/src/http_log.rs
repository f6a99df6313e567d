//! Logs the failed logins, the denied requests and the backups of the HTTP port.
//!
//! `admin.rs` wraps each connection's routes in this layer, which judges by the response's status
//! and decides nothing itself. No line contains a password.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use flotilla_node::{LogLine, LogTopic};

use crate::admin::credentials;
use crate::shared_state::SharedState;
use crate::text_log::log_event;

/// Adds the log to the routes of one client.
pub(crate) fn logged(routes: &Router, shared: &Arc<SharedState>, client: SocketAddr) -> Router {
    let client = SocketAddr::new(client.ip().to_canonical(), client.port());
    routes.clone().layer(from_fn_with_state((Arc::clone(shared), client), log_request))
}

/// Runs a request, and logs a line if its outcome deserves one.
async fn log_request(
    State((shared, client)): State<(Arc<SharedState>, SocketAddr)>,
    request: Request,
    next: Next,
) -> Response {
    // `Some(None)` is a header that can't be parsed.
    let login = request.headers().get(header::AUTHORIZATION).map(|it| credentials(it.as_bytes()));
    let uri = request.uri().clone();
    // Only the routes of backups take `POST`.
    let is_backup = request.method() == Method::POST;
    let response = next.run(request).await;
    let line = match response.status() {
        // A browser always asks without credentials first.
        StatusCode::UNAUTHORIZED if login.is_some() => {
            LogLine::warning(LogTopic::Access, "login failed over HTTP")
        }
        StatusCode::FORBIDDEN => LogLine::warning(LogTopic::Access, "permission denied over HTTP"),
        StatusCode::OK if is_backup => LogLine::info(LogTopic::Audit, "backup requested"),
        _ => return response,
    };
    let user = match (login.flatten(), shared.users()) {
        // A client may have given its password as the name, which `loggable_name` hides.
        (Some((name, _)), Some(published)) => published.users.loggable_name(&name),
        _ => "default".to_owned(),
    };
    log_event(&line.with("user", user).with("client", client).with("path", uri.path()));
    response
}
