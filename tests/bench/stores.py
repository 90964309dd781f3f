"""The DCS servers of tests/bench/idle. Ports are fixed, because each run has its own network namespace."""
import json
import os
import re
import socket
import ssl
import subprocess
import threading
import time
import urllib.request


def fetch(request, context=None):
    return urllib.request.urlopen(request, timeout=10, context=context).read().decode()


class Store:
    """A server that starts when the object is created. `ready` may raise OSError during the start."""
    unit = 'requests'

    def __init__(self, base):
        self.base = base
        self.start()

    def run(self, *command):
        with open(f'{self.base}/{command[0]}.log', 'wb') as log:
            subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.base)

    def write(self, name, content):
        with open(f'{self.base}/{name}', 'w') as f:
            f.write(content if isinstance(content, str) else json.dumps(content))
        return f.name

    def lines_with(self, name, text):
        with open(f'{self.base}/{name}', errors='replace') as f:
            return sum(text in line for line in f)


class Etcd3(Store):
    """Counts gRPC messages, also those of streams and of the JSON gateway."""
    options, metric = [], 'grpc_server_msg_received_total'

    def start(self):
        self.run('etcd', '--data-dir=etcd', *self.options)

    def ready(self):
        return 'true' in fetch('http://127.0.0.1:2379/health')

    def section(self, number):
        return {'host': '127.0.0.1:2379'}

    def count(self):
        lines = fetch('http://127.0.0.1:2379/metrics').splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(self.metric))


class Etcd2(Etcd3):
    """Counts requests for keys."""
    options, metric = ['--enable-v2'], 'etcd_http_received_total'


class Consul(Store):
    def start(self):
        self.run('consul', 'agent', '-dev', '-log-level=debug', '-hcl=disable_update_check=true')

    def ready(self):
        return ':' in fetch('http://127.0.0.1:8500/v1/status/leader')

    def section(self, number):
        return {'host': '127.0.0.1:8500'}

    def count(self):
        return self.lines_with('consul.log', 'Request finished')


class ZooKeeper(Store):
    """Counts pings as requests, as the server does."""
    own_requests = 0

    def start(self):
        config = self.write('zoo.cfg', f'tickTime=2000\ndataDir={self.base}/zk\nclientPort=2181\nadmin.enableServer=false')
        self.run('java', '-Xmx128m', '-cp', '/usr/share/java/zookeeper.jar',
                 'org.apache.zookeeper.server.quorum.QuorumPeerMain', config)

    def statistics(self):
        self.own_requests += 1
        with socket.create_connection(('127.0.0.1', 2181), timeout=10) as server:
            server.sendall(b'srvr')
            return server.makefile().read()

    def ready(self):
        return 'Mode: ' in self.statistics()

    def section(self, number):
        return {'hosts': ['127.0.0.1:2181']}

    def count(self):
        return int(re.search(r'Received: (\d+)', self.statistics())[1]) - self.own_requests


class Raft(Store):
    """There is no server to query, so the kernel counts what the nodes send over their connections."""
    unit = 'TCP segments with data'

    def start(self) -> None:
        self.segments: dict[str, int] = {}
        self.lock = threading.Lock()
        threading.Thread(target=self.sample, daemon=True).start()

    def sample(self) -> None:
        # Nodes close unused connections, and the kernel discards their counters.
        while True:
            self.count()
            time.sleep(1)

    def ready(self):
        return True

    def section(self, number):
        others = [f'127.0.0.1:222{n}' for n in (1, 2, 3) if n != number]
        return {'self_addr': f'127.0.0.1:222{number}', 'partner_addrs': others, 'data_dir': f'{self.base}/n{number}/raft'}

    def count(self) -> int:
        command = ['ss', '-HOtine', 'state', 'established', 'sport >= :2221 and sport <= :2223']
        with self.lock:
            for line in subprocess.check_output(command, text=True).splitlines():
                cookie = line.split(' sk:')[1].split()[0]
                self.segments[cookie] = sum(map(int, re.findall(r'data_segs_(?:in|out):(\d+)', line)))
            return sum(self.segments.values())


class Kubernetes(Store):
    """A kube-apiserver without kubelets. Its audit log has a line for each request of the members' user."""
    url = 'https://127.0.0.1:6443'

    def start(self):
        self.token, self.ca = os.urandom(16).hex(), f'{self.base}/apiserver.crt'
        subprocess.run(['openssl', 'genrsa', '-out', f'{self.base}/sa.key', '2048'], check=True, capture_output=True)
        self.write('tokens.csv', f'{self.token},member,1,system:masters\n')
        self.write('audit.json', {'apiVersion': 'audit.k8s.io/v1', 'kind': 'Policy',
                                  'rules': [{'level': 'Metadata', 'users': ['member']}]})
        self.run('etcd', '--data-dir=etcd')
        self.run('kube-apiserver', '--bind-address=127.0.0.1', '--advertise-address=192.0.2.1', '--cert-dir=.',
                 '--endpoint-reconciler-type=none', '--etcd-servers=http://127.0.0.1:2379', '--token-auth-file=tokens.csv',
                 '--service-account-issuer=https://kubernetes.default.svc', '--service-account-key-file=sa.key',
                 '--service-account-signing-key-file=sa.key', '--disable-admission-plugins=ServiceAccount',
                 '--audit-policy-file=audit.json', '--audit-log-path=audit.log')
        os.environ['KUBECONFIG'] = self.write('kubeconfig', {
            'contexts': [{'name': 'idle', 'context': {'cluster': 'idle', 'user': 'member'}}],
            'clusters': [{'name': 'idle', 'cluster': {'server': self.url, 'certificate-authority': self.ca}}],
            'users': [{'name': 'member', 'user': {'token': self.token}}]})

    def ask(self, path, body=None):
        headers = {'Authorization': f'Bearer {self.token}', 'Content-Type': 'application/json'}
        request = urllib.request.Request(self.url + path, body and json.dumps(body).encode(), headers)
        return fetch(request, ssl.create_default_context(cafile=self.ca))

    def ready(self):
        return self.ask('/readyz') and self.ask('/api/v1/namespaces/default')

    def section(self, number):
        labels = {'application': 'patroni'}
        self.ask('/api/v1/namespaces/default/pods', {
            'metadata': {'name': f'n{number}', 'labels': {**labels, 'cluster-name': 'idle'}},
            'spec': {'containers': [{'name': 'patroni', 'image': 'patroni'}]}})
        return {'context': 'idle', 'labels': labels, 'use_endpoints': True, 'pod_ip': f'10.0.0.{number}'}

    def count(self):
        return self.lines_with('audit.log', '"RequestReceived"')


STORES = {'etcd3': Etcd3, 'etcd': Etcd2, 'consul': Consul, 'zookeeper': ZooKeeper, 'raft': Raft, 'kubernetes': Kubernetes}
