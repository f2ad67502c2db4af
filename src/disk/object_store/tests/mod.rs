//! One conformance test for all backends, and tests of faults, locations and sealing.

mod s3;

use futures_util::future::join_all;
use quorate_net::transport::Secret;

use super::Condition::{Absent, Always, Matches};
use super::*;

fn folder(path: &std::path::Path) -> Bucket {
    let location = Location::Folder(path.to_owned()).to_string().parse().unwrap();
    Bucket::open(&location, &|_| None, Clock::system()).unwrap()
}

async fn names(bucket: &Bucket, prefix: &str) -> Vec<String> {
    let mut page = bucket.list(prefix, None).await.unwrap();
    let mut names = page.names;
    while let Some(cursor) = page.next {
        page = bucket.list(prefix, Some(&cursor)).await.unwrap();
        names.extend(page.names);
    }
    names
}

fn more_than_a_page() -> Vec<String> {
    (0..=PAGE_NAMES_MAX).map(|index| format!("many/{index:04}")).collect()
}

async fn fill(bucket: &Bucket) {
    for name in more_than_a_page() {
        bucket.put(&name, Bytes::new(), Always).await.unwrap();
    }
}

/// Expects a bucket with the objects of `more_than_a_page`.
async fn conforms(bucket: &Bucket) {
    assert_eq!(bucket.get("a/b").await, Ok(None));
    let mut when = Absent;
    for round in 0..3 {
        let text = |writer| Bytes::from(format!("{round} {writer}"));
        let results = join_all((0..6).map(|i| bucket.put("a/b", text(i), when.clone()))).await;
        let losers = results.iter().filter(|result| **result == Err(Error::ConditionFailed));
        assert!(results.iter().flatten().count() == 1 && losers.count() > 0, "{results:?}");
        let winner = results.iter().position(Result::is_ok).unwrap();
        let version = results[winner].clone().unwrap();
        assert_eq!(bucket.get("a/b").await, Ok(Some((text(winner), version.clone()))));
        when = Matches(version);
    }
    assert_eq!(names(bucket, "a/").await, ["a/b"]);
    bucket.delete("a/b").await.unwrap();
    bucket.delete("a/b").await.unwrap();
    assert_eq!(bucket.put("a/b", "x".into(), when).await, Err(Error::ConditionFailed));
    assert_eq!(join_all((0..4).map(|id| bucket.check_conditions(id))).await, vec![Ok(()); 4]);
    assert_eq!(names(bucket, "").await, more_than_a_page());
    assert_eq!(bucket.get("many/0000").await.unwrap().unwrap().0, "");

    let large = Bytes::from(vec![7; OBJECT_BYTES_MAX + 1]);
    let before = bucket.counters();
    for (name, bytes) in [("large", large.clone()), ("../x", "".into()), ("A", "".into())] {
        assert!(matches!(bucket.put(name, bytes, Always).await, Err(Error::Invalid(_))));
    }
    bucket.put("large", large.slice(1..), Always).await.unwrap();
    assert!(bucket.get("large").await.unwrap().unwrap().0 == large[1..]);
    assert_eq!(bucket.counters().puts, before.puts + 1);
    assert_eq!(bucket.counters().bytes_received, before.bytes_received + (16 << 20));
    assert_eq!(bucket.put("large", large.slice(1..), Absent).await, Err(Error::ConditionFailed));
    bucket.delete("large").await.unwrap();
}

#[tokio::test]
async fn memory_conforms() {
    let bucket = Bucket::new(Memory::default().handle());
    fill(&bucket).await;
    conforms(&bucket).await;
}

#[tokio::test]
async fn folder_conforms() {
    let root = tempfile::Builder::new().prefix("a b").tempdir().unwrap();
    for name in more_than_a_page() {
        std::fs::write(root.path().join(name.replace('/', "+")), "").unwrap();
    }
    conforms(&folder(root.path())).await;
    assert_eq!(folder(root.path()).free_bytes().await.is_some(), cfg!(unix));
    assert_eq!(std::fs::read_dir(root.path().join(".work")).unwrap().count(), 0);
    all_requests_fail(&folder(&root.path().join("missing")), "missing").await;
}

#[cfg(unix)]
#[tokio::test]
async fn a_folder_loses_only_what_killed_writers_have_left() {
    let root = tempfile::tempdir().unwrap();
    let work = root.path().join(".work");
    let [killed, other] = ["a", "b"].map(|digit| digit.repeat(32));
    let left = format!("{killed}/{killed}/object");
    let kept = [
        "notes/notes/object".to_owned(),
        format!("{other}/{other}/map"),
        format!("{other}/object"),
    ];
    for name in kept.iter().chain([&left]) {
        std::fs::create_dir_all(work.join(name).parent().unwrap()).unwrap();
        std::fs::write(work.join(name), "x").unwrap();
    }
    for entry in std::fs::read_dir(&work).unwrap() {
        let old = std::fs::File::open(entry.unwrap().path()).unwrap();
        let modified = old.metadata().unwrap().modified().unwrap();
        old.set_modified(modified - Duration::from_secs(30 * 86_400)).unwrap();
    }
    let bucket = folder(root.path());
    bucket.put("a", "x".into(), Absent).await.unwrap();
    assert!(!work.join(killed).exists());
    assert!(kept.iter().all(|name| work.join(name).exists()));

    let large = std::fs::File::create(root.path().join("large")).unwrap();
    large.set_len(OBJECT_BYTES_MAX as u64 + 1).unwrap();
    assert!(bucket.with_causes().get("large").await.unwrap_err().is_too_large());
}

async fn all_requests_fail(bucket: &Bucket, cause: &str) {
    for error in [
        bucket.get("a").await.unwrap_err(),
        bucket.list("", None).await.unwrap_err(),
        bucket.delete("a").await.unwrap_err(),
        bucket.put("a", "x".into(), Absent).await.unwrap_err(),
    ] {
        assert!(matches!(&error, Error::Failed(text) if text.contains(cause)), "{error:?}");
        assert!(!format!("{error} {bucket:?}").contains("test-secret"));
    }
}

#[tokio::test]
async fn stopped_writer_blocks_nobody_and_changes_nothing_when_it_resumes() {
    let root = tempfile::tempdir().unwrap();
    let bucket = folder(root.path());
    for change in [Some(&b"old"[..]), None] {
        let stopped = folder::Writer::lock(root.path(), change).unwrap();
        bucket.put("a", "new".into(), Always).await.unwrap();
        assert!(stopped.commit(&root.path().join("a")).is_err());
        assert_eq!(bucket.get("a").await.unwrap().unwrap().0, "new");
    }
}

#[tokio::test(start_paused = true)]
async fn faults_affect_one_handle() {
    let memory = Memory::default().handle();
    let healthy = Bucket::new(memory.handle());
    let faulty = Bucket::new(memory.clone()).with_timeout(Duration::from_secs(3));
    let read = async |name| healthy.get(name).await.unwrap().map(|(bytes, _)| bytes);
    let delay = Duration::from_secs(4);
    let late = Fault::LateWrites(delay);
    for (name, fault) in
        [("a", Fault::LostReplies), ("b", Fault::Slow(delay)), ("c", late), ("d", late)]
    {
        memory.set_fault(Some(fault));
        assert!(matches!(
            faulty.put(name, "x".into(), Absent).await,
            Err(Error::OutcomeUnknown(_))
        ));
        assert_eq!(read(name).await.is_none(), fault == late);
    }
    healthy.put("d", "first".into(), Absent).await.unwrap();
    tokio::time::sleep(delay).await;
    assert_eq!([read("c").await.unwrap(), read("d").await.unwrap()], ["x", "first"]);
    assert!(memory.damage("a"));
    assert_eq!(read("a").await.unwrap(), "y");
    memory.set_fault(Some(Fault::Down));
    all_requests_fail(&faulty, "down").await;
    memory.set_fault(Some(Fault::IgnoredConditions));
    assert!(matches!(faulty.check_conditions(1).await, Err(Error::Invalid(_))));
}

#[tokio::test(start_paused = true)]
async fn a_repeated_write_is_reported_as_it_has_ended() {
    let memory = Memory::default().handle();
    let healthy = Bucket::new(memory.handle());
    let flaky = Bucket::new(memory.clone()).with_retries(0);
    memory.set_fault(Some(Fault::Flaky(1)));
    let mut confirmed = 0;
    for round in 0..300 {
        let (name, text) = (format!("{round}"), Bytes::from(format!("text {round}")));
        let result = flaky.put(&name, text.clone(), Absent).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let stored = healthy.get(&name).await.unwrap();
        match result {
            Ok(version) => {
                assert_eq!(stored, Some((text, version)));
                confirmed += 1;
            }
            Err(error) if error.is_in_doubt() => {}
            Err(error) => assert_eq!(stored, None, "{error}"),
        }
        assert!(flaky.put(&name, "other".into(), Matches(Version::of(b""))).await.is_err());
    }
    // Only a store that is down, as for a twentieth of the requests, fails a request at once.
    assert!(confirmed > 265, "{confirmed}");
}

#[test]
fn locations_are_normalized_and_wrong_ones_are_not_quoted() {
    for (text, normal) in [("s3://b", "s3://b/"), ("s3://b/P/q", "s3://b/P/q/")] {
        assert_eq!(text.parse::<Location>().unwrap().to_string(), normal);
    }
    for text in ["", "s3://", "s3://k:zz@b", "s3://b/../zz", "s3://b//zz", "s3://b?zz", "file://zz"]
    {
        assert!(!text.parse::<Location>().unwrap_err().to_string().contains("zz"));
    }
}

#[test]
fn sealed_object_opens_only_intact_and_survives_a_change_of_secret() {
    let old = Secret::generate([1; 32]);
    let new = Secret::generate([2; 32]);
    let key = DataKey::generate().unwrap();
    let sealed = key.seal("a", b"text").unwrap();
    assert_ne!(sealed, key.seal("a", b"text").unwrap());
    assert!(key.open("b", &sealed).is_err());
    for index in 0..sealed.len() {
        let mut damaged = sealed.to_vec();
        damaged[index] ^= 1;
        assert!(key.open("a", &damaged).is_err() && key.open("a", &sealed[..index]).is_err());
    }
    assert!(DataKey::from_wrap(&key.wrap(&[&old]).unwrap(), &[&new]).is_err());
    let wrap = key.wrap(&[&old.clone().with_second(new.clone())]).unwrap();
    for secret in [&old, &new] {
        assert_eq!(
            DataKey::from_wrap(&wrap, &[secret]).unwrap().open("a", &sealed).unwrap(),
            "text"
        );
    }
}
