FROM docker.io/library/python:3.11-slim
COPY constraints.txt tests/deploying/kubelet/ledger.py /
RUN python3 -m venv /opt/ledger && /opt/ledger/bin/pip install -c constraints.txt restate-sdk hypercorn
ENTRYPOINT ["/opt/ledger/bin/python", "/ledger.py"]
