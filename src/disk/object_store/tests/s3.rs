//! Tests of S3 and its credentials, against scripted servers on loopback and a real server.
//!
//! `QUORATE_TEST_S3` is the real server's URL, and `QUORATE_TEST_S3_CA` its authority for HTTPS. It
//! needs the bucket `quorate`, and the key `test` with the secret `test-secret`.

use quorate_base::time::Timestamp;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use super::*;

const KEYS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "test-secret")];

fn open(path: &str, url: &str, variables: &[(&str, &str)], clock: Clock) -> Result<Bucket, Error> {
    let all = [variables, &[("AWS_ENDPOINT_URL", url)]].concat();
    let lookup = |name: &str| all.iter().find(|pair| pair.0 == name).map(|pair| pair.1.to_owned());
    Bucket::open(&format!("s3://{path}").parse()?, &lookup, clock)
}

fn reply(status: u16, body: &str) -> String {
    format!("HTTP/1.1 {status} X\r\netag: \"1\"\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

/// Returns a server's URL and its requests. It accepts one connection, which clients must reuse.
async fn serve(replies: Vec<String>) -> (String, Arc<Mutex<Vec<String>>>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&requests);
    quorate_base::task::spawn(async move {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        for reply in replies {
            let mut text = String::new();
            while stream.read_line(&mut text).await.unwrap() > 2 {}
            let length =
                text.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            (&mut stream).take(length.unwrap_or(0)).read_to_string(&mut text).await.unwrap();
            seen.lock().push(text);
            let _client_may_give_up = stream.write_all(reply.as_bytes()).await;
        }
    });
    (url, requests)
}

async fn scripted(replies: Vec<String>) -> Bucket {
    open("b", &serve(replies).await.0, &KEYS, Clock::system()).unwrap()
}

#[tokio::test]
async fn real_server_conforms() {
    let Ok(url) = std::env::var("QUORATE_TEST_S3") else {
        return println!("left out: QUORATE_TEST_S3 names no S3 server");
    };
    let authority = std::env::var("QUORATE_TEST_S3_CA").unwrap_or_default();
    let open = |path: &str, secret| {
        open(path, &url, &[KEYS[0], secret, ("AWS_CA_BUNDLE", &authority)], Clock::system())
            .unwrap()
    };
    let bucket = open(&format!("quorate/{}", hex(&random().unwrap())), KEYS[1]);
    fill(&bucket).await;
    conforms(&bucket).await;
    all_requests_fail(&open("quorate", (KEYS[1].0, "wrong")), "SignatureDoesNotMatch").await;
    let error = open("missing", KEYS[1]).get("a").await.unwrap_err();
    assert!(error.to_string().contains("NoSuchBucket"), "{error}");
    for name in more_than_a_page() {
        bucket.delete(&name).await.unwrap();
    }
}

#[tokio::test]
async fn the_status_and_the_code_give_the_cause_and_the_doubt() {
    use crate::object_store::Cause::{Busy, Full, KeyRefused};
    for (status, code, cause, is_in_doubt) in [
        (403, "QuotaExceeded", Some(Full), false),
        (400, "XMinioAdminBucketQuotaExceeded", Some(Full), false),
        (507, "", Some(Full), true),
        (429, "QuotaExceeded", Some(Busy), false),
        (403, "AccessDenied", Some(KeyRefused), false),
        (400, "ExpiredToken", Some(KeyRefused), false),
        (403, "", None, false),
        (503, "SlowDown", None, true),
    ] {
        let body = format!("<Error><Code>{code}</Code></Error>");
        let bucket = scripted(vec![reply(status, &body)]).await.with_causes();
        let error = bucket.put("a", "x".into(), Always).await.unwrap_err();
        assert_eq!((error.cause(), error.is_in_doubt()), (cause, is_in_doubt), "{error}");
    }
}

#[tokio::test]
async fn refusal_names_its_cause_and_is_never_absence() {
    for (status, code) in [(404, "NoSuchBucket"), (403, "AccessDenied"), (404, "")] {
        let body = format!("<Error><Code>{code}</Code><Message>test-secret</Message></Error>");
        all_requests_fail(&scripted(vec![reply(status, &body); 4]).await, code).await;
    }
    assert!(scripted(vec![reply(200, "<html/>")]).await.list("", None).await.is_err());
}

#[tokio::test]
async fn broken_reply_leaves_the_outcome_unknown() {
    for (reply, cause) in [
        (reply(500, ""), "500"),
        (String::new(), "closed"),
        (reply(200, "abc").replace("abc", "a"), "closed"),
        (reply(200, "").replace("etag", "other"), "ETag"),
        (reply(200, &"x".repeat(OBJECT_BYTES_MAX + 1)), "limit"),
        (format!("HTTP/1.1 200 OK\r\na: {}", "x".repeat(70_000)), "exceeds"),
        ("nonsense\r\n\r\n".into(), "not valid"),
    ] {
        let error = scripted(vec![reply]).await.put("a", "x".into(), Absent).await.unwrap_err();
        assert!(matches!(&error, Error::OutcomeUnknown(text) if text.contains(cause)), "{error}");
    }
}

#[tokio::test]
async fn a_check_finds_the_form_of_conditions_that_a_service_honours() {
    let numbered = |reply: String| reply.replace("etag", "x-goog-generation: 7\r\netag");
    let passes = [200, 200, 412, 412, 200, 200].map(|status| reply(status, "2"));
    let refuses_tag = [200, 412, 204].map(|status| reply(status, ""));
    for (replies, condition, signature) in [
        (passes.to_vec(), "if-match: \"1\"\r\n", "X-Amz-Signature"),
        ([&refuses_tag[..], &passes].concat(), "if-match: 1\r\n", "X-Amz-Signature"),
        (
            [&refuses_tag[..], &refuses_tag, &passes.clone().map(numbered)].concat(),
            "x-goog-if-generation-match: 7\r\n",
            "X-Goog-Signature",
        ),
    ] {
        let (url, requests) = serve([replies, vec![reply(200, "")]].concat()).await;
        let bucket = open("b", &url, &KEYS, Clock::system()).unwrap();
        bucket.check_conditions(1).await.unwrap();
        bucket.put("a", "x".into(), Matches(Version("1\n7".into()))).await.unwrap();
        let request = requests.lock().pop().unwrap();
        assert!(request.contains(condition) && request.contains(signature), "{request}");
        assert!(request.contains("content-md5: ndTkYSaMgDT1yFZOFVxnpg==\r\n"), "{request}");
    }
    let lacks = [reply(501, ""), reply(204, "")];
    let error = scripted([&lacks[..], &lacks, &lacks].concat()).await.check_conditions(1).await;
    assert!(matches!(&error, Err(Error::Invalid(why)) if why.contains("if-none-match")));
}

#[tokio::test]
async fn a_busy_store_is_asked_again_and_a_wrong_clock_is_named() {
    let bucket = scripted(vec![reply(429, ""), reply(503, ""), reply(200, "")]).await;
    bucket.with_retries(0).put("a", "x".into(), Absent).await.unwrap();
    let body = "<Error><Code>AccessDenied</Code><Message>Request has expired</Message></Error>";
    all_requests_fail(&scripted(vec![reply(403, body); 4]).await, "clock").await;
}

#[test]
fn the_bucket_is_in_the_host_name_where_a_service_needs_that() {
    for (endpoint, style, expected) in [
        ("", "", "https://b.s3.aws"),
        ("https://minio.test/", "", "https://minio.test/b"),
        ("https://t3.storage.dev", "", "https://b.t3.storage.dev"),
        ("https://t3.storage.dev", "path", "https://t3.storage.dev/b"),
        ("https://store.test:9", "virtual", "https://b.store.test:9"),
        ("http://127.0.0.1", "virtual", "a host name"),
        ("https://store.test", "other", "path or virtual"),
    ] {
        let variables = [("AWS_ENDPOINT_URL", endpoint), ("AWS_S3_URL_STYLE", style)];
        let lookup = |name: &str| {
            variables.iter().find(|it| it.0 == name && !it.1.is_empty()).map(|it| it.1.to_owned())
        };
        let text = service::bucket_url("b", "aws", &lookup).unwrap_or_else(|it| it.to_string());
        assert!(text.ends_with(expected), "{text}");
    }
}

#[test]
fn wrong_settings_name_their_variable() {
    let error = |url, keys| open("b", url, keys, Clock::system()).unwrap_err().to_string();
    assert!(error("http://127.0.0.1", &[]).contains("no credentials"));
    assert!(error("http://127.0.0.1", &KEYS[..1]).contains("AWS_SECRET_ACCESS_KEY"));
    // Opening only parses the URL.
    assert!(error("http://store.invalid", &KEYS).contains("AWS_ALLOW_HTTP"));
}

#[tokio::test]
async fn roles_are_refreshed_early_and_used_until_they_expire() {
    let json = r#"{"AccessKeyId":"id#","SecretAccessKey":"s","Token":"t#","Expiration":"1970-01-01T0#:00:00Z"}"#;
    let xml = "<R xmlns='x'><AccessKeyId>id#</AccessKeyId><SecretAccessKey>s</SecretAccessKey>\
        <SessionToken>t#</SessionToken><Expiration>1970-01-01T0#:00:00Z</Expiration></R>";
    for (body, endpoint, token_file, sent) in [
        (
            json,
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            "authorization: at40\r\n",
        ),
        (xml, "AWS_ENDPOINT_URL_STS", "AWS_WEB_IDENTITY_TOKEN_FILE", "&WebIdentityToken=at40"),
    ] {
        let keys = |hour| reply(200, &body.replace('#', hour));
        let (source, asked) =
            serve(vec![keys("1"), keys("2"), reply(500, ""), reply(500, "")]).await;
        let (url, requests) = serve(vec![reply(200, ""); 4]).await;
        let file = tempfile::NamedTempFile::new().unwrap();
        let variables = [
            (endpoint, &*source),
            (token_file, file.path().to_str().unwrap()),
            ("AWS_ROLE_ARN", "r"),
        ];
        let now = Arc::new(Mutex::new(0));
        let minutes = Arc::clone(&now);
        let clock = Clock::new(move || Timestamp::from_millis(*minutes.lock() * 60_000));
        let bucket = open("b", &url, &variables, clock).unwrap();
        for (minute, token) in
            [(0, "Token=t1"), (20, "Token=t1"), (40, "Token=t2"), (100, "Token=t2")]
        {
            *now.lock() = minute;
            std::fs::write(&file, format!("at{minute}\n")).unwrap();
            bucket.get("a").await.unwrap();
            assert!(requests.lock().pop().unwrap().contains(token));
        }
        assert!(asked.lock()[1].contains(sent));
        *now.lock() = 120;
        all_requests_fail(&bucket, "cannot get credentials").await;
    }
}
