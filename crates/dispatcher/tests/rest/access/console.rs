//! Tests the console's login, its cookie, and the roles of its pages.

use serde_json::json;

use super::secured::{Secured, assert_response};
use crate::support::TestResponse;

/// Sends a request like a browser that is logged in as `user`. `site` is the `Sec-Fetch-Site` header; empty omits it.
async fn browse(secured: &Secured, user: &str, line: &str, site: &str) -> TestResponse {
    let cookie = format!("proxy=1; metastore-token={}", secured.token(user));
    let request = secured.request("", line).header("cookie", cookie);
    secured.send(if site.is_empty() { request } else { request.header("sec-fetch-site", site) }, ()).await
}

async fn log_in(secured: &Secured, query: &str, token: &str, site: &str) -> TestResponse {
    let request = secured.request("", &format!("POST /ui/login{query}")).header("sec-fetch-site", site);
    secured.send(request, format!("token={token}")).await
}

#[tokio::test]
async fn a_login_sets_the_cookie_and_redirects_only_to_console_pages() {
    let site = Secured::start().await;
    assert_eq!(
        site.call("", "GET /ui/runs?q=a").await.header("location"),
        Some("/ui/login?next=/ui/runs%3Fq%3Da")
    );
    let token = site.token("viewer");
    let response = log_in(&site, "?next=/ui/runs%3Fq%3Da", &format!("+{token}%0D%0A"), "same-origin").await;
    assert_eq!(response.header("location"), Some("/ui/runs?q=a"));
    let cookie = format!("metastore-token={token}; Path=/; Max-Age=43200; HttpOnly; Secure; SameSite=Lax");
    assert_eq!(response.header("set-cookie"), Some(cookie.as_str()));

    for next in [
        "//other.example",
        "https://other.example",
        "/jobs/1/yarn-cancel",
        "/ui/../jobs",
        "/ui/%252E./jobs",
        "/ui/..%5Cjobs",
        "/ui/%0A",
    ] {
        let response = log_in(&site, &format!("?next={next}"), token, "same-origin").await;
        assert_eq!(response.header("location"), Some("/ui/"), "{next}");
    }
    for (token, from) in
        [("mst_0", "same-origin"), ("", "same-origin"), (token, "none"), (token, "cross-site")]
    {
        let response = log_in(&site, "", token, from).await;
        assert_eq!((response.status, response.header("set-cookie")), (403, None), "{token} from {from}");
    }
    site.stop().await;
}

#[tokio::test]
async fn the_cookie_authorizes_a_write_only_from_the_same_origin() {
    let site = Secured::start().await;
    let job = "1".repeat(32);
    let jar = site.upload("alice").await;
    assert_response(&site.submit("alice", "t", &jar, json!({ "jobId": job })).await, 200, "");
    for line in [format!("GET /jobs/{job}/yarn-cancel"), "DELETE /run-async/t".to_owned()] {
        for from in ["", "none", "same-site", "cross-site"] {
            assert_eq!(browse(&site, "alice", &line, from).await.status, 403, "{line} from {from}");
        }
        assert_response(&browse(&site, "bob", &line, "same-origin").await, 403, "belongs to user alice");
    }
    assert_response(&browse(&site, "alice", "GET /run-async/t", "none").await, 200, "IN_PROGRESS");
    assert_response(&browse(&site, "alice", "DELETE /run-async/t", "same-origin").await, 200, "");

    assert_eq!(browse(&site, "alice", "GET /assets/a.js", "same-origin").await.status, 200);
    assert!(site.forwarded.lock().contains(&"GET /assets/a.js".to_owned()), "Flink must not get the token");
    site.revoke("viewer").await;
    assert_eq!(browse(&site, "viewer", "GET /ui/", "none").await.status, 303);
    site.stop().await;
}

#[tokio::test]
async fn pages_follow_roles_and_ownership() {
    let site = Secured::start().await;
    let job = "1".repeat(32);
    let jar = site.upload("alice").await;
    assert_response(&site.submit("alice", "t", &jar, json!({ "jobId": job })).await, 200, "");
    let again = format!("submit?from={job}");
    for (user, is_owner) in [("viewer", false), ("bob", false), ("alice", true), ("admin", true)] {
        let page = site.call(user, "GET /ui/runs/t").await.text;
        for part in ["sesame", "Cancel job", "Run again"] {
            assert_eq!(page.contains(part), is_owner, "{user}: {part}");
        }
        assert!(page.contains("db.password = ******"));
        let for_admins = ["store", "store/key?key=/run/t", "store/leases", "store/alarms"]
            .map(|page| (page, user == "admin"));
        let others = [
            ("", true),
            ("submit", user != "viewer"),
            ("create-package", user != "viewer"),
            (&again, is_owner),
        ];
        for (page, is_allowed) in others.into_iter().chain(for_admins) {
            let response = site.call(user, &format!("GET /ui/{page}")).await;
            assert_eq!(response.status, if is_allowed { 200 } else { 403 }, "{user}: {page}");
            assert!(response.text.starts_with("<!DOCTYPE html>"));
        }
    }
    site.stop().await;
}
