//! The S3 target, against the mock server.

use crate::mock::{Fault, Server};
use backup_target::{Addressing, ErrorKind, S3, S3Config, Secret, Target};
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

#[test]
fn meets_the_contract_with_a_prefix_and_paged_listings() {
    let server = Server::start();
    server.state().page_size = 2;
    let target = S3::new(S3Config { prefix: "/x/y/".into(), ..server.config() }).unwrap();
    crate::contract::check(&target, 5);
    assert_eq!(target.request_counts().listings, 1 + 3 + 1);
    assert_eq!(server.state().last_request.take().unwrap().query["prefix"], "x/y/a/");
}

#[test]
fn transient_failures_are_retried_and_counted() {
    let server = Server::start();
    let target = server.target();
    target.create("a", b"0123456789").unwrap();
    let mut faults = vec![Fault::Reject(503, "SlowDown"), Fault::GatewayTimeout, Fault::LostReply, Fault::ShortBody];
    server.inject(move |_| faults.pop());
    assert_eq!(target.read("a", 10).unwrap(), b"0123456789");
    let counts = target.request_counts();
    assert_eq!((counts.reads, counts.retries, counts.bytes_read), (5, 4, 10));
}

#[test]
fn a_silent_server_exhausts_the_retries() {
    let server = Server::start();
    server.inject(|_| Some(Fault::Stall));
    let target = S3::new(S3Config { timeout: Duration::from_millis(30), retries: 2, ..server.config() }).unwrap();
    assert!(matches!(target.read("a", 1).unwrap_err().kind, ErrorKind::Unavailable(_)));
    assert_eq!(target.request_counts().total(), 3);
}

#[test]
fn an_observer_sees_the_retries_and_can_end_them() {
    struct Impatient(std::sync::Mutex<u32>);
    impl backup_target::RetryObserver for Impatient {
        fn on_retry(&self, _: &ErrorKind) {
            *self.0.lock().unwrap() += 1;
        }
        fn is_cancelled(&self) -> bool {
            *self.0.lock().unwrap() == 2
        }
    }
    let server = Server::start();
    server.inject(|_| Some(Fault::Reject(503, "SlowDown")));
    let target = S3::new(S3Config { retries: 5, ..server.config() }).unwrap().with_observer(Impatient(0.into()));
    assert!(matches!(target.read("a", 1).unwrap_err().kind, ErrorKind::Unavailable(_)));
    assert_eq!(target.request_counts().total(), 2);
}

#[test]
fn permanent_failures_are_typed_and_reveal_no_secret() {
    let server = Server::start();
    for (status, code, kind, text) in [
        (404, "NoSuchBucket", ErrorKind::MissingBucket, "bucket does not exist"),
        (400, "ExpiredToken", ErrorKind::ExpiredCredential, "credential has expired"),
        (403, "SignatureDoesNotMatch", ErrorKind::WrongCredential, "rejected the credential"),
        (403, "AccessDenied", ErrorKind::AccessDenied, "access denied"),
        (403, "RequestTimeTooSkewed", ErrorKind::ClockSkew { seconds: None }, "clocks"),
        (507, "XMinioStorageFull", ErrorKind::Full, "is full"),
        (403, "QuotaExceeded", ErrorKind::Full, "is full"),
        (407, "", ErrorKind::WrongProxyCredential, "proxy rejected"),
        (301, "PermanentRedirect", ErrorKind::WrongRegion, "another region"),
        (404, "Unusual", ErrorKind::Rejected { status: 0, code: String::new() }, "404 Unusual"),
    ] {
        server.inject(move |_| Some(Fault::Reject(status, code)));
        let target = server.target();
        let error = target.create("a", b"data").unwrap_err();
        assert_eq!(discriminant(&error.kind), discriminant(&kind), "{error}");
        assert!(error.to_string().contains(text), "{error}");
        assert!(!format!("{error} {error:?} {:?}", server.config()).contains("hidden"));
        assert_eq!(target.request_counts().total(), 1);
    }
}

#[test]
fn a_rejected_session_token_that_states_a_past_expiry_has_expired() {
    let server = Server::start();
    server.inject(|_| Some(Fault::Reject(403, "InvalidAccessKeyId")));
    for (claims, is_expired) in [(r#"{"exp":1700000000,"a":1}"#, true), (r#"{"exp":99999999999}"#, false), ("{", false)]
    {
        let mut config = server.config();
        let token = format!("header.{}.signature", data_encoding::BASE64URL_NOPAD.encode(claims.as_bytes()));
        config.credentials.session_token = Some(Secret::new(token));
        let error = S3::new(config).unwrap().list("a").unwrap_err();
        assert_eq!(matches!(error.kind, ErrorKind::ExpiredCredential), is_expired, "{error}");
    }
}

#[test]
fn a_skewed_clock_is_found_whether_or_not_the_server_objects() {
    let server = Server::start();
    for (offset, fault) in [(3600, None), (-3600, Some(Fault::Reject(403, "AccessDenied")))] {
        server.state().clock_offset_seconds = offset;
        server.inject(move |_| fault);
        let error = server.target().list("a").unwrap_err();
        assert!(matches!(error.kind, ErrorKind::ClockSkew { seconds: Some(seconds) } if seconds * offset < 0));
    }
}

#[test]
fn incomplete_listings_and_ignored_ranges_are_errors() {
    let server = Server::start();
    for body in [
        "",
        "<html></html>",
        "<ListBucketResult><IsTruncated>false</IsTruncated>",
        "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
        "<ListBucketResult><IsTruncated>true</IsTruncated>\
         <NextContinuationToken>same</NextContinuationToken></ListBucketResult>",
    ] {
        server.inject(move |_| Some(Fault::Body(body)));
        assert!(server.target().list("a").is_err(), "{body}");
        assert!(server.target().read_range("a", 1, 2).is_err(), "{body}");
    }
}

#[test]
fn a_server_without_conditional_writes_is_asked_once() {
    let server = Server::start();
    server.inject(|request| request.headers.get("if-none-match").map(|_| Fault::Reject(501, "NotImplemented")));
    let target = server.target();
    target.create("a", b"").unwrap();
    target.create("b", b"").unwrap();
    assert_eq!(target.request_counts().writes, 3);
}

#[test]
fn host_style_requests_pass_through_a_proxy() {
    let (origin, proxy) = (Server::start(), Server::start());
    let host = format!("localhost:{}", origin.address.port());
    let config = S3Config {
        endpoint: format!("http://{host}"),
        addressing: Addressing::Host,
        proxy: Some(Secret::new(format!("http://user:hidden@{}", proxy.address))),
        ..origin.config()
    };
    S3::new(config).unwrap().create("a", b"data").unwrap();
    let request = proxy.state().last_request.take().unwrap();
    assert_eq!((request.key.as_str(), &request.headers["host"]), ("a", &format!("bucket.{host}")));
}

#[test]
fn only_the_configured_ca_is_trusted() {
    let [own, other] = [(); 2].map(|()| rcgen::generate_simple_self_signed(["127.0.0.1".into()]).unwrap());
    let key = own.signing_key.serialize_der().try_into().unwrap();
    #[expect(deprecated, reason = "the client uses the same provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let tls = builder.with_no_client_auth().with_single_cert(vec![own.cert.der().clone()], key);
    let tls = Arc::new(tls.unwrap());
    let server = Server::start_with(move |stream| {
        rustls::StreamOwned::new(rustls::ServerConnection::new(tls.clone()).unwrap(), stream)
    });
    let list_trusting = |certificate: &rcgen::Certificate| {
        let file = tempfile::NamedTempFile::new().unwrap();
        let base64 = data_encoding::BASE64.encode(certificate.der());
        std::fs::write(&file, format!("-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n")).unwrap();
        let endpoint = format!("https://{}", server.address);
        S3::new(S3Config { endpoint, ca_file: Some(file.path().into()), ..server.config() }).unwrap().list("a")
    };
    list_trusting(&own.cert).unwrap();
    assert!(matches!(list_trusting(&other.cert).unwrap_err().kind, ErrorKind::Tls(_)));
}

#[test]
fn variables_supply_the_settings() {
    let parse = |variables: &str| {
        let all = format!("{variables} AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b HTTPS_PROXY=http://proxy");
        let lookup = |name: &str| all.split(' ').find_map(|pair| Some(pair.strip_prefix(&format!("{name}="))?.into()));
        S3Config::from_variables(None, "bucket", &lookup)
    };
    let amazon = parse("AWS_REGION=eu-west-1").unwrap();
    assert_eq!((&*amazon.endpoint, amazon.addressing), ("https://s3.eu-west-1.amazonaws.com", Addressing::Host));
    assert!(parse("AWS_ENDPOINT_URL=https://s3.example.org NO_PROXY=a,example.org").unwrap().proxy.is_none());
    assert!(parse("AWS_ENDPOINT_URL=https://s3.example.org NO_PROXY=ample.org").unwrap().proxy.is_some());
    assert!(parse("AWS_ENDPOINT_URL=http://s3.example.org").unwrap().proxy.is_none());
    assert_eq!(parse("AWS_SECRET_ACCESS_KEY=").unwrap_err().subject, "AWS_SECRET_ACCESS_KEY");
    assert!(!parse("AWS_ENDPOINT_URL=https://a:hidden@example.org").unwrap_err().to_string().contains("hidden"));
}
