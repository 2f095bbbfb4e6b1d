//! Tests that `NAME` and `NAME:latest` resolve to the highest READY version by SemVer, excluding pre-releases.

use records::packages::{self, resolve_for};

use crate::world::{World, reserve};

#[test]
fn latest_is_the_newest_release_that_is_ready() {
    let world = World::default();
    let node = world.node("a");
    // The letter only gives each package its own content.
    for (version, name) in
        [("nightly", "z"), ("1.9.0", "w"), ("1.10.0", "x"), ("1.2.0", "v"), ("2.0.0-rc.1", "y")]
    {
        world.package(&format!("lib:{version}"), &node, name);
    }
    // Another package, whose name starts with `lib`.
    world.package("library:9.0.0", &node, "u");
    // A newer version that is not READY yet.
    world.must(|view| packages::reserve_package(view, &reserve("lib:3.0.0", "t", &node)));
    for text in ["lib", "lib:latest"] {
        assert_eq!(resolve(&world.view(), text).unwrap().id.to_string(), "lib:1.10.0", "{text}");
    }
    assert_eq!(resolve(&world.view(), "lib:2.0.0-rc.1").unwrap().id.version, "2.0.0-rc.1");
    assert!(resolve(&world.view(), "lib:3.0.0").is_err(), "version 3.0.0 is not READY");
    assert!(resolve(&world.view(), "other").is_err());
}

#[test]
fn latest_is_rejected_if_a_version_that_is_not_semver_may_be_newer() {
    // The versions are created in this order.
    for (versions, is_ambiguous) in [
        (["1.0.0", "1.1"], true),
        (["1.1", "1.0.0"], true),
        (["2.0-final", "1.0.0"], true),
        (["9f3a", "1.0.0"], false),
        (["v2", "1.0.0"], true),
        (["1.0.0", "1.0.0.1"], true),
        (["1.0.0", "nightly"], true),
        (["nightly", "1.0.0"], false),
        (["1.0.0", "0.9"], false),
        (["1.0.0", "1.0"], false),
    ] {
        let world = World::default();
        let node = world.node("a");
        for (version, content) in versions.into_iter().zip(["x", "y"]) {
            world.package(&format!("lib:{version}"), &node, content);
        }
        match resolve(&world.view(), "lib") {
            Ok(package) => assert!(!is_ambiguous && package.id.version == "1.0.0", "{versions:?}"),
            Err(error) => assert!(is_ambiguous && error.text.contains("ambiguous"), "{versions:?}: {error}"),
        }
        assert!(resolve(&world.view(), "lib:1.0.0").is_ok());
    }
}

fn resolve(view: &records::View, text: &str) -> Result<records::record::PackageRef, records::Rejection> {
    resolve_for(view, text, &Default::default())
}
