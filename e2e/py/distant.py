"""Loads one large object as a user would, and prints the seconds that took.

    distant.py boto3|crt BUCKET KEY FILE    download an object; the environment names the endpoint
    distant.py mapped FILE                  copy every tensor out of a mapped safetensors file
"""
import os, sys, time


def with_boto3(bucket, key, path):
    import boto3
    client = boto3.client("s3", endpoint_url=os.environ["AWS_ENDPOINT_URL"], verify=os.environ["SSL_CERT_FILE"])
    return lambda: client.download_file(bucket, key, path)


def with_crt(bucket, key, path):
    """The AWS Common Runtime, with its default target of 10 Gbit/s."""
    from urllib.parse import urlparse
    from awscrt import http, io, s3
    tls = io.TlsContextOptions()
    tls.verify_peer = False  # the certificate names only an address
    client = s3.S3Client(region="us-east-1", tls_connection_options=io.ClientTlsContext(tls).new_connection_options())
    host = urlparse(os.environ["AWS_ENDPOINT_URL"]).netloc
    request = http.HttpRequest("GET", f"/{bucket}/{key}", http.HttpHeaders([("Host", host)]))
    return lambda: client.make_request(
        type=s3.S3RequestType.GET_OBJECT, request=request, recv_filepath=path).finished_future.result()


def mapped(path):
    import torch  # noqa: F401, so that its import is not timed
    from safetensors import safe_open

    def load():
        with safe_open(path, framework="pt") as f:
            for name in f.keys():
                f.get_tensor(name).clone()
    return load


if __name__ == "__main__":
    work = {"boto3": with_boto3, "crt": with_crt, "mapped": mapped}[sys.argv[1]](*sys.argv[2:])
    start = time.monotonic()
    work()
    print(time.monotonic() - start)
