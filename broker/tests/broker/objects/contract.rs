//! What every implementation of `Objects` must do.

use std::sync::Arc;

use waybill_store::{
    BucketCredentials, BucketOptions, Creation, MemoryObjects, Objects, open_objects, probe,
};

use crate::support::LIMIT;
use crate::support::s3::{S3Server, write_keys};

async fn keeps_the_contract(objects: Arc<dyn Objects>) {
    for (name, bytes) in [("a/1", "one"), ("a/2", ""), ("ab/1", "other")] {
        assert_eq!(objects.create(name, bytes.into()).await, Ok(Creation::Created));
        assert_eq!(objects.create(name, "again".into()).await, Ok(Creation::Exists));
        assert_eq!(objects.read(name).await, Ok(Some(bytes.into())));
    }
    let listed = async |after| {
        let all = objects.list("a/", after).await.unwrap().into_iter();
        let mut all: Vec<_> = all.map(|it| format!("{} {}", it.name, it.size)).collect();
        all.sort();
        all
    };
    assert_eq!(listed("").await, ["a/1 3", "a/2 0"]);
    assert_eq!(listed("a/1").await, ["a/2 0"]);
    for _ in 0..2 {
        objects.remove("a/1").await.unwrap();
    }
    assert_eq!((objects.read("a/1").await, listed("").await), (Ok(None), vec!["a/2 0".into()]));
    assert_eq!(objects.create("a/1", "new".into()).await, Ok(Creation::Created));
    // Names sort by their bytes, not as in a dictionary.
    for name in ["a/Z", "a/b"] {
        objects.create(name, "".into()).await.unwrap();
    }
    assert_eq!(listed("a/Z").await, ["a/b 0"]);
    probe(objects.clone(), LIMIT).await.unwrap();
}

#[tokio::test]
async fn objects_in_memory_keep_the_contract() {
    keeps_the_contract(Arc::new(MemoryObjects::default())).await;
}

#[tokio::test]
async fn each_folder_of_a_bucket_keeps_the_contract() {
    let (server, dir) = (S3Server::start(MemoryObjects::default()), tempfile::tempdir().unwrap());
    write_keys(dir.path(), "tester");
    let bucket = open_objects(&BucketOptions {
        url: "s3://bucket/logs".into(),
        endpoint: server.endpoint(),
        region: String::new(),
        virtual_hosted: false,
        credentials: BucketCredentials::Path(dir.path().into()),
        ca_path: None,
        replication: Default::default(),
        limits: Default::default(),
    });
    let bucket = bucket.unwrap();
    keeps_the_contract(bucket.folder("one")).await;
    keeps_the_contract(bucket.folder("one-more")).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; the stage postgres starts it"]
async fn each_folder_of_a_database_keeps_the_contract() {
    let password = std::env::var("WAYBILL_TEST_POSTGRES_PASSWORD_FILE").unwrap();
    let database = open_objects(&BucketOptions {
        url: std::env::var("WAYBILL_TEST_POSTGRES").unwrap(),
        endpoint: String::new(),
        region: String::new(),
        virtual_hosted: false,
        credentials: BucketCredentials::Path(password.into()),
        ca_path: None,
        replication: Default::default(),
        limits: Default::default(),
    });
    let database = database.unwrap();
    // Both find the table missing.
    tokio::join!(
        keeps_the_contract(database.folder("one")),
        keeps_the_contract(database.folder("one-more"))
    );
}
