# One image for every role: coordinator, replica, toolbox. Built from the root of the checkout:
#   docker build -f compose/Dockerfile -t clickhouse-sim .
#
# BASE     any image with Python 3.11 to 3.14 as python3, and its venv module
# INSTALL  what pip installs: the checkout, or the wheels in compose/wheels, without an index:
#          --build-arg INSTALL="--no-index --find-links /src/compose/wheels clickhouse-sim"
ARG BASE=python:3.11-slim-bookworm

FROM ${BASE} AS build
ARG INSTALL=/src
COPY . /src
RUN python3 -m venv /opt/chsim \
 && /opt/chsim/bin/pip install --no-cache-dir --disable-pip-version-check ${INSTALL} \
 && /opt/chsim/bin/pip uninstall --quiet --yes pip setuptools \
 && find /opt/chsim/lib -depth -type d \( -name tests -o -name include \) -exec rm -r {} +

# The final image gets only the finished environment from the build stage.
FROM ${BASE}
COPY --from=build /opt/chsim /opt/chsim
COPY compose/healthy.py /opt/chsim/healthy.py
RUN useradd --uid 10001 --user-group --home-dir /data --no-create-home --shell /usr/sbin/nologin chsim \
 && install -d -o chsim -g chsim /data /cluster
ENV PATH=/opt/chsim/bin:$PATH CHSIM_DIR=/cluster PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
USER chsim
WORKDIR /data
VOLUME /data
HEALTHCHECK --interval=2s --timeout=3s --start-period=60s --retries=3 CMD ["python3", "-SE", "/opt/chsim/healthy.py"]
ENTRYPOINT ["chsim"]
CMD ["--help"]
