//! Informational responses.

use super::*;

const HINT: &str = "HTTP/1.1 103 Early Hints\r\nlink: </a.css>\r\n\r\n";
const FINAL: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

#[tokio::test]
async fn informational_responses_precede_the_final_one_for_http_1_1_only() {
    let (backend, port) = listener().await;
    let rig = IngressRig::start(&[port]).await;
    let request = "GET / HTTP/1.1\r\nHost: a.test\r\n\r\n";
    let mut client = rig.send(request).await;
    let (mut server, _) = accept(&backend).await;
    write(&mut server, HINT).await;
    assert_eq!(read_until(&mut client, "\r\n\r\n").await, HINT);
    write(&mut server, FINAL).await;
    read_until(&mut client, "\r\n\r\nok").await;

    let mut respond_at_once = async |client: &mut TcpStream| {
        read_until(&mut server, "\r\n\r\n").await;
        write(&mut server, &format!("{HINT}{FINAL}")).await;
        read_until(client, "\r\n\r\nok").await
    };
    write(&mut client, request).await;
    let both = respond_at_once(&mut client).await;
    assert!(both.starts_with(&format!("{HINT}HTTP/1.1 200")), "{both}");
    let mut old = rig.send(&request.replace("1.1", "1.0")).await;
    assert!(!respond_at_once(&mut old).await.contains("Early Hints"));
}
