//! A borrowed agent in a default tenant of its lender: what its tasks can use, and what they cannot.

use super::images_and_logs::load_image;
use super::*;

const OPT_IN: &str = "tolerations: [{key: stoa.dev/borrowed, operator: Exists}]";

const SERVICE: &str = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}";

/// The lender's Pods have a network of their own, and reach the home server through this address.
const HOST: &str = "192.0.2.1";

async fn borrow(home: &TestCluster, lender: &TestCluster) -> TestResult<TestProcess> {
    let args = ["address", "add", HOST, "dev", "lo"];
    home.run_tool(Path::new("ip"), &args, "").await?.ok()?;
    let listener = tokio::net::TcpListener::bind((HOST, 0)).await?;
    let server = format!("--agent-server=https://{}", listener.local_addr()?);
    let address = home.api_address("s1");
    tokio::spawn(async move {
        while let Ok((mut from, _)) = listener.accept().await
            && let Ok(mut to) = tokio::net::TcpStream::connect(&address).await
        {
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut from, &mut to).await });
        }
    });
    stoa(
        lender,
        "create tenant partner --user=system:serviceaccount:partner:default",
    )
    .await?;
    let token = prints(lender, "auth token default -n partner", ".").await?;
    let file = home.root().join("lender.kubeconfig");
    std::fs::write(
        &file,
        connect::kubeconfig_with_token(&lender.kubeconfig("s1"), &token, "partner")?,
    )?;
    apply(home, &group("far", "min: 1, max: 1, borrowed: true")).await?;
    provision(
        home,
        "far",
        &[&format!("--lender={}", file.display()), &server],
    )
}

/// Returns a Pod that has the Secret `key` at the relative path `key`.
fn pod_with_secret(name: &str, script: &str) -> String {
    let more = format!("{OPT_IN}, volumes: [{{name: v, secret: {{secretName: key}}}}]");
    pod(name, script, &more).replace(
        "name: c,",
        "name: c, volumeMounts: [{name: v, mountPath: key}],",
    )
}

#[test]
#[ignore = "system tier: needs root, busybox, user namespaces"]
fn as_root_borrowed_pods_get_secrets_and_stay_apart_from_services() {
    host::run_isolated(async || {
        let home = TestCluster::start(ClusterConfig::new(1, 0)).await?;
        let lender =
            TestCluster::start(ClusterConfig::new(1, 1).resources("cpus=4;mem=4Gi")).await?;
        load_image(&home).await?;
        let _provisioner = borrow(&home, &lender).await?;

        let address = stoa(
            &lender,
            "get service/kubernetes -o jsonpath={.spec.clusterIP}",
        )
        .await?;
        let script = format!(
            "busybox nc -w 1 {} 443; cat /etc/resolv.conf key/word",
            address.trim()
        );
        stoa(
            &home,
            "create secret generic key --from-literal=word=sesame",
        )
        .await?;
        apply(&home, &pod_with_secret("client", &script)).await?;
        let output = prints(&home, "logs client", "sesame").await?;
        assert!(
            output.contains("Permission denied") && !output.contains("partner.svc"),
            "{output}"
        );

        stoa(&home, "create tenant team --user=u").await?;
        stoa(
            &home,
            "create secret generic key -n team --from-literal=word=open",
        )
        .await?;
        let script = "cat /key/word /var/run/secrets/kubernetes.io/serviceaccount/namespace";
        let in_image = pod_with_secret("image, namespace: team", script)
            .replace("runtimeClassName: process,", "")
            .replace("name: c,", "name: c, image: 'app:1',");
        apply(&home, &in_image).await?;
        prints(&home, "logs image -n team", "openteam").await?;

        apply(&home, SERVICE).await?;
        apply(
            &home,
            &pod("web, labels: {app: web}", "exec sleep 600", OPT_IN),
        )
        .await?;
        prints(&home, "why pod/web", "takes nothing that a Service selects").await?;
        stoa(&home, "delete service/web").await?;
        prints(&home, "get pod/web", "Running").await?;
        apply(&home, SERVICE).await?;
        let slices = "get endpointslices -l kubernetes.io/service-name=web -o json";
        assert!(!prints(&home, slices, "addressType").await?.contains("far-"));

        stoa(&home, "delete pod/web --grace-period=1").await?;
        stoa(&home, "delete agentgroup/far").await?;
        home.finish();
        lender.finish();
        Ok(())
    });
}
