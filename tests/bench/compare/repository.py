"""A local S3 server for the WAL archive."""

from hosts import Host, wait_for

BUCKET, PATH = 'bucket', '/bench'
KEY, SECRET = 'bench-key', 'bench-secret'


class Repository:
    def __init__(self, host: Host) -> None:
        certificate, endpoint = host.home / 'certs/public.crt', f'{host.address}:9000'
        host.run('mkdir', '-p', 'certs', f's3/{BUCKET}')
        request = f'req -x509 -newkey rsa:2048 -nodes -keyout certs/private.key -subj /CN={host.address}'
        names = f'subjectAltName=DNS:{host.address},IP:{host.address}'
        host.run('openssl', *request.split(), '-addext', names, '-out', certificate)
        variables = [f'MINIO_ROOT_USER={KEY}', f'MINIO_ROOT_PASSWORD={SECRET}', 'MINIO_UPDATE=off', 'MINIO_BROWSER=off']
        host.spawn('env', *variables, 'minio', 'server', '--certs-dir=certs', f'--address={endpoint}', 's3')
        health = f'https://{endpoint}/minio/health/cluster'
        wait_for('the S3 server', lambda: host.ask('curl', '-sfI', '--cacert', certificate, health), 0.5)
        # In the syntax of pgbackrest.conf.
        self.secrets = [f'repo1-s3-key={KEY}', f'repo1-s3-key-secret={SECRET}']
        self.options = [f'repo1-s3-endpoint={endpoint}', 'repo1-s3-uri-style=path']
        self.options.append(f'repo1-storage-ca-file={certificate}')

    def configuration(self, host: Host) -> str:
        """A pgbackrest.conf with the compression and encryption of `patronictl backup enable`."""
        lines = ['[global]', *self.secrets, *self.options, 'repo1-type=s3', 'repo1-s3-region=us-east-1']
        lines += [f'repo1-s3-bucket={BUCKET}', f'repo1-path={PATH}', 'repo1-bundle=y', 'compress-type=zst']
        lines += ['repo1-cipher-type=aes-256-cbc', f'repo1-cipher-pass={SECRET}', 'start-fast=y', 'log-level-file=off']
        lines += [f'lock-path={host.home}/lock', '[bench]', f'pg1-path={host.data}', 'pg1-socket-path=/run/postgresql']
        return '\n'.join([*lines, ''])
