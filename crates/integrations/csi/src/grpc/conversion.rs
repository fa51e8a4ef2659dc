//! Converts between hyper's messages and tonic's, which come from different versions of the `http` crate. Every call of CSI
//! has one request and one response, so each is converted as a whole.

use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Empty, Full, Limited};
use hyper::HeaderMap;
use hyper::body::{Bytes, Incoming};
use hyper::header::{HeaderName, HeaderValue};
use std::convert::Infallible;
use tonic::Status;
use tonic::codegen::http;

/// The default limit of gRPC for a message.
const REQUEST_BYTES_MAX: usize = 4 << 20;

pub type TonicRequest = http::Request<tonic_body::Full<Bytes>>;
type HyperResponse = hyper::Response<BoxBody<Bytes, Infallible>>;

pub async fn read_request(request: hyper::Request<Incoming>) -> Result<TonicRequest, Box<Status>> {
    let invalid =
        |error: &dyn std::fmt::Display| Status::invalid_argument(format!("failed to read the request: {error}"));
    let (head, body) = request.into_parts();
    let body = Limited::new(body, REQUEST_BYTES_MAX).collect().await.map_err(|error| invalid(&error))?.to_bytes();
    let start = http::Request::builder().method(head.method.as_str()).uri(head.uri.path());
    let builder =
        head.headers.iter().fold(start, |builder, (name, value)| builder.header(name.as_str(), value.as_bytes()));
    Ok(builder.body(tonic_body::Full::new(body)).map_err(|error| invalid(&error))?)
}

pub async fn collect_response(response: http::Response<tonic::body::BoxBody>) -> anyhow::Result<HyperResponse> {
    let ((head, mut body), mut data) = (response.into_parts(), Vec::new());
    while let Some(piece) = tonic_body::Body::data(&mut body).await {
        data.extend_from_slice(&piece?);
    }
    let body = match tonic_body::Body::trailers(&mut body).await? {
        Some(trailers) => {
            let trailers = std::future::ready(Some(Ok(convert_headers(&trailers)?)));
            Full::new(Bytes::from(data)).with_trailers(trailers).boxed()
        }
        // An error has its status in the headers, which must then end the stream.
        None => Empty::new().boxed(),
    };
    let mut response = hyper::Response::builder().status(head.status.as_u16()).body(body)?;
    *response.headers_mut() = convert_headers(&head.headers)?;
    Ok(response)
}

fn convert_headers(headers: &http::HeaderMap) -> anyhow::Result<HeaderMap> {
    let convert = |(name, value): (&http::HeaderName, &http::HeaderValue)| {
        Ok((HeaderName::try_from(name.as_str())?, HeaderValue::from_bytes(value.as_bytes())?))
    };
    headers.iter().map(convert).collect()
}
