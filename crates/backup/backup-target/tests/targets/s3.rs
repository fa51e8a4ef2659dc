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
    for status in [501, 400] {
        let server = Server::start();
        server.inject(move |request| {
            request.headers.get("if-none-match").map(|_| Fault::Reject(status, "NotImplemented"))
        });
        let target = server.target();
        target.create("a", b"").unwrap();
        target.create("b", b"").unwrap();
        assert_eq!(target.request_counts().writes, 3);
    }
}

#[test]
fn an_error_shows_what_the_server_has_said() {
    let server = Server::start();
    let quota = "<Error><Code>AccessDenied</Code><Message>Bucket size\nquota is reached</Message></Error>";
    server.inject(move |_| Some(Fault::Raw(403, "", quota)));
    let error = server.target().create("a", b"data").unwrap_err();
    assert!(error.may_be_quota() && !server.target().read("a", 1).unwrap_err().may_be_quota());
    let expected = "its quota (HTTP status 403 AccessDenied, \"Bucket size quota is reached\")";
    assert!(error.to_string().ends_with(expected), "{error}");
    for (fault, text) in [
        (
            Fault::Raw(301, "x-amz-bucket-region: eu-west-3\r\n", ""),
            "(HTTP status 301, the bucket's region is eu-west-3)",
        ),
        (
            Fault::Raw(403, "", "<Error><Code>Odd</Code><Message>no hidden-id</Message></Error>"),
            "(HTTP status 403 Odd)",
        ),
    ] {
        server.inject(move |_| Some(fault));
        let error = server.target().read("a", 1).unwrap_err();
        assert!(error.to_string().ends_with(text), "{error}");
    }
}

#[test]
fn a_patient_read_outlasts_the_usual_retries() {
    let server = Server::start();
    let target = server.target();
    target.create("a", b"0123456789").unwrap();
    let mut faults = [Fault::Reject(503, "SlowDown"), Fault::Raw(520, "Retry-After: 0\r\n", "")].repeat(20);
    server.inject(move |_| faults.pop());
    assert!(target.read_range("a", 1, 2).is_err());
    target.set_read_patience(Duration::from_secs(3600));
    assert!(target.read("a", 10).is_err());
    assert_eq!(target.read_range("a", 1, 2).unwrap(), b"12");
}

#[test]
fn a_versioned_bucket_is_recognised() {
    let server = Server::start();
    for (header, expected) in [("", false), ("x-amz-version-id: 7\r\n", false), ("x-amz-delete-marker: true\r\n", true)]
    {
        server.inject(move |_| Some(Fault::Raw(200, header, "")));
        let target = server.target();
        target.delete("a").unwrap();
        assert_eq!(target.is_versioned(), expected);
    }
}

#[test]
fn a_prefix_is_encoded_in_the_path() {
    let server = Server::start();
    let with_prefix = |prefix: &str| S3::new(S3Config { prefix: prefix.into(), ..server.config() });
    with_prefix("site=a/ü b+c:d").unwrap().create("e", b"").unwrap();
    assert_eq!(server.state().last_request.take().unwrap().key, "site%3Da/%C3%BC%20b%2Bc%3Ad/e");
    assert!(["a/../b", "a//b", "a?b", "a%20b", "a\n"].into_iter().all(|prefix| with_prefix(prefix).is_err()));
}

#[test]
fn tls_to_a_plain_port_names_the_scheme() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("https://{}", listener.local_addr().unwrap());
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        std::io::Write::write_all(&mut stream, b"HTTP/1.1 400 Bad Request\r\n\r\n").unwrap();
        _ = std::io::copy(&mut stream, &mut std::io::sink());
    });
    let certificate = rcgen::generate_simple_self_signed(["127.0.0.1".into()]).unwrap().cert;
    let base64 = data_encoding::BASE64.encode(certificate.der());
    let ca_certificates = Some(format!("-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n"));
    let error =
        S3::new(S3Config { endpoint, ca_certificates, ..Server::start().config() }).unwrap().list("a").unwrap_err();
    assert!(matches!(error.kind, ErrorKind::NotTls), "{error}");
    server.join().unwrap();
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
    assert_eq!(parse("AWS_REGION=cn-north-1").unwrap().endpoint, "https://s3.cn-north-1.amazonaws.com.cn");
    for (host, region) in [("s3.eu-west-2.amazonaws.com", "eu-west-2"), ("s3.my-site.example.org", "us-east-1")] {
        assert_eq!(parse(&format!("AWS_ENDPOINT_URL=https://{host}")).unwrap().region, region);
    }
    assert!(parse("AWS_ENDPOINT_URL=https://s3.example.org NO_PROXY=a,example.org").unwrap().proxy.is_none());
    assert!(parse("AWS_ENDPOINT_URL=https://s3.example.org NO_PROXY=ample.org").unwrap().proxy.is_some());
    assert!(parse("AWS_ENDPOINT_URL=http://s3.example.org").unwrap().proxy.is_none());
    assert_eq!(parse("AWS_SECRET_ACCESS_KEY=").unwrap_err().subject, "AWS_SECRET_ACCESS_KEY");
    assert!(!parse("AWS_ENDPOINT_URL=https://a:hidden@example.org").unwrap_err().to_string().contains("hidden"));
}
