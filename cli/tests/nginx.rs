//! Tests the documented nginx configuration with a real nginx in front of a follower.
#![allow(clippy::unwrap_used)]

use crate::harness::{
    Process,
    founded::Founded,
    https::{self, Issued},
    needs,
    person::Person,
    tunnel::splice,
    until,
};
use std::{
    fs,
    net::TcpListener,
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::{Child, Command},
};

const SITE: &str = include_str!("../../deploy/nginx/matrixai.conf");
/// The main configuration, which keeps all of nginx's files in its own directory.
const MAIN: &str = "daemon off; master_process off; pid nginx.pid; events {}
    http {
        access_log off; client_body_temp_path body; proxy_temp_path proxy;
        fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
        include site.conf;
    }";

/// A running nginx, which is killed on drop.
struct Nginx(Child);

impl Nginx {
    /// Starts nginx in front of the cluster's first coordinator. nginx cannot pick free ports, so
    /// it listens on the Unix sockets `web.sock` and `grpc.sock` in its directory.
    fn start(
        program: &Path,
        directory: &Path,
        cluster: &Founded,
        [web, grpc]: [&Issued; 2],
    ) -> Self {
        let read = |path: &Path| fs::read_to_string(path).unwrap();
        let write = |name: &str, text: &str| fs::write(directory.join(name), text).unwrap();
        write("ca.pem", &read(&cluster.ca()));
        write("web.pem", &read(&web.certificate));
        write("web.key", &read(&web.key));
        write("grpc.pem", &(read(&grpc.certificate) + &read(&grpc.ca)));
        write("grpc.key", &read(&grpc.key));

        let upstream =
            |server| cluster.coordinators[0].text(server).replace("localhost", "127.0.0.1");
        let here = directory.display().to_string();
        let mut site = SITE.to_owned();
        for (documented, actual) in [
            ("listen 443", format!("listen unix:{here}/web.sock")),
            ("listen 7600", format!("listen unix:{here}/grpc.sock")),
            ("/etc/matrixai/nginx", here.clone()),
            ("/etc/matrixai", here.clone()),
            ("c1.example.org:7680", upstream("web")),
            ("c1.example.org:7600", upstream("grpc")),
            ("c1.example.org", "localhost".to_owned()),
        ] {
            assert!(site.contains(documented), "{documented}");
            site = site.replace(documented, &actual);
        }
        write("site.conf", &site);
        write("nginx.conf", MAIN);
        let mut command = Command::new(program);
        command.args(["-e", "stderr", "-p", &here, "-c", &format!("{here}/nginx.conf")]);
        // Testing the configuration first reports a mistake at once, instead of as a timeout.
        let mut check = Command::new(program);
        let checked = check.args(command.get_args()).arg("-t").output().unwrap();
        assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));
        let sockets = ["web.sock", "grpc.sock"].map(|name| directory.join(name));
        for socket in sockets.iter().filter(|socket| socket.exists()) {
            fs::remove_file(socket).unwrap();
        }
        let nginx = Self(command.spawn().unwrap());
        until("nginx listens", || sockets.iter().all(|path| UnixStream::connect(path).is_ok()));
        nginx
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Forwards a free TCP port on loopback to a Unix socket, and returns the port's address.
fn expose(socket: PathBuf) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            if let Ok(server) = UnixStream::connect(&socket) {
                splice(client, server);
            }
        }
    });
    address
}

#[test]
fn pages_clients_and_workers_work_through_nginx_in_front_of_a_follower() {
    let Some(program) = needs::program("nginx") else { return };
    let home = tempfile::tempdir().unwrap();
    let proxy = Person::newcomer(home.path(), "nginx");
    let [web, grpc] = ["web.sock", "grpc.sock"].map(|name| expose(proxy.directory.join(name)));
    let url = format!("https://{web}");
    let line =
        format!("--new-cluster --advertise localhost --public-url {url} --public-grpc {grpc}");
    let cluster = Founded::first(&line.split(' ').collect::<Vec<_>>()).complete();
    cluster.wait_for_voters(3);
    cluster.operator.stdout_of("cluster transfer-leader 2", "");
    let (public, own) =
        (https::issue(&proxy, "public"), https::issue(&cluster.operator, "data/certs"));

    let nginx = Nginx::start(&program, &proxy.directory, &cluster, [&public, &own]);
    let mut user = Person::newcomer(home.path(), "user");
    let login = user.json("login", &format!("{grpc}#{}", cluster.fingerprint()));
    cluster.wait_for_installer();
    let page = https::share_page(&public.ca, &url, &user);
    assert!(page.contains(&format!("{url}/download/matrixai")), "{page}");
    assert!(page.contains(&format!("--join {grpc} ")), "{page}");
    drop(nginx);

    // A client or worker that trusts only the public CA cannot connect to any coordinator itself.
    let _nginx = Nginx::start(&program, &proxy.directory, &cluster, [&public, &public]);
    let (ca, key) = (public.ca.display().to_string(), login["file"].as_str().unwrap());
    user.env.extend([
        ("MATRIXAI_CLUSTER", grpc.clone()),
        ("MATRIXAI_TLS_CA", ca.clone()),
        ("MATRIXAI_KEY", key.to_owned()),
    ]);
    user.stdout_of("faucet 5", "");
    let status = user.json("cluster status", "");
    assert_eq!((&status["node"], &status["role"]), (&1.into(), &"follower".into()));

    let line =
        format!("worker --data data --join {grpc} --tls-ca {ca} --owner {key} --programs owner");
    let _worker = Process::start(&home.path().join("worker"), &line.split(' ').collect::<Vec<_>>());
    until("the machine is online", || {
        user.json("machine list", "")[0]["status"].as_str().is_some_and(|of| of != "offline")
    });
    // The input exceeds nginx's default limit on a request's size.
    let input: Vec<u8> = (0..3u32 << 20).map(|at| (at.wrapping_mul(at) >> 11) as u8).collect();
    fs::write(user.directory.join("input"), &input).unwrap();
    let stored = user.json("artifact put input", "")["sha256"].clone();
    let output = user.stdout_of("run --input input -- sha256sum input", "");
    assert_eq!(output, format!("{}  input\n", stored.as_str().unwrap()));
}
