//! Serves the gRPC services on a Unix socket. One thread handles the connections, and each call gets a thread of its own.

mod conversion;
mod services;

use crate::controller::Controller;
use crate::metrics::Calls;
use crate::node::Node;
use anyhow::{Context, Result, ensure};
use bpfman_csi::v1::controller_server::ControllerServer;
use bpfman_csi::v1::group_controller_server::GroupControllerServer;
use bpfman_csi::v1::identity_server::IdentityServer;
use bpfman_csi::v1::node_server::NodeServer;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use net::SignalFlag;
use services::Service;
use std::convert::Infallible;
use std::fs;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::Status;
use tonic::body::BoxBody;
use tonic::codegen::Service as _;
use tonic::codegen::http::Response;

pub use services::Identity;

/// The longest time between checks for a signal.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the calls in progress may take after a signal. Kubernetes repeats those that are cut off.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a killed plug-in's socket may stay open. A child that it was starting holds the socket until `exec`.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub enum Plugin {
    Controller(Arc<Controller>),
    Node(Arc<Node>),
}

/// Replaces the socket of a process that has exited.
pub fn listen(path: &Path) -> Result<UnixListener> {
    if path.symlink_metadata().is_ok_and(|file| file.file_type().is_socket()) {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        while UnixStream::connect(path).is_ok() {
            ensure!(Instant::now() < deadline, "another process listens on `{}`; stop it first", path.display());
            std::thread::sleep(RELEASE_TIMEOUT / 20);
        }
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path).with_context(|| {
        format!("failed to listen on `{}`; choose a new name in an existing directory", path.display())
    })?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o660))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Returns once a signal has arrived.
pub fn serve(
    listener: UnixListener,
    identity: Identity,
    plugin: Plugin,
    calls: Arc<Calls>,
    stop: &SignalFlag,
) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        let listener = tokio::net::UnixListener::from_std(listener)?;
        while !stop.is_set() {
            let Ok(accepted) = tokio::time::timeout(SIGNAL_INTERVAL, listener.accept()).await else { continue };
            let (identity, plugin, calls) = (identity.clone(), plugin.clone(), calls.clone());
            let service = hyper::service::service_fn(move |request| {
                let (identity, plugin, calls) = (identity.clone(), plugin.clone(), calls.clone());
                async move {
                    let Ok(response) = match conversion::read_request(request).await {
                        Ok(request) => route(identity, plugin, calls, request).await,
                        Err(status) => Ok(status.to_http()),
                    };
                    conversion::collect_response(response).await
                }
            });
            let connection = TokioIo::new(accepted?.0);
            tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(connection, service));
        }
        anyhow::Ok(())
    });
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    result
}

async fn route(
    identity: Identity,
    plugin: Plugin,
    calls: Arc<Calls>,
    request: conversion::TonicRequest,
) -> Result<Response<BoxBody>, Infallible> {
    let service = request.uri().path().split('/').nth(1).unwrap_or_default().to_owned();
    match (service.as_str(), plugin) {
        ("csi.v1.Identity", _) => IdentityServer::new(identity).call(request).await,
        ("csi.v1.Controller", Plugin::Controller(plugin)) => {
            ControllerServer::new(Service { plugin, calls }).call(request).await
        }
        ("csi.v1.GroupController", Plugin::Controller(plugin)) => {
            GroupControllerServer::new(Service { plugin, calls }).call(request).await
        }
        ("csi.v1.Node", Plugin::Node(plugin)) => NodeServer::new(Service { plugin, calls }).call(request).await,
        _ => Ok(Status::unimplemented(format!("this socket does not serve {service}")).to_http()),
    }
}
