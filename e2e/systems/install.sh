#!/usr/bin/env bash
# Installs one package for `stoa-e2e systems` in the working directory: a distribution in `dist`, or an OCI layout in
# `image`. The images are made of busybox and this host's files, so that the tests need no registry.
set -euo pipefail
image_sh=$(dirname "$0")/../images/image.sh

debian() {
    dpkg -s "$@" > /dev/null 2>&1 || { apt-get update -qq && apt-get install -qq -y --no-install-recommends "$@"; }
}

# Builds the image from `root`, with bash and the libraries of all its programs.
image() {
    mkdir -p root/bin root/etc root/usr/bin
    cp -L /bin/bash root/bin
    ln -s /bin/env root/usr/bin/env
    { find root -type f \( -perm -100 -o -name '*.so' \) -exec ldd {} + 2> /dev/null || true; } |
        grep -o '[[:space:]]/[^ ]*' | grep -v "$PWD" | sort -u | xargs cp -L --parents -t root
    cp -L --parents /lib/*/lib{pthread.so.0,dl.so.2,rt.so.1} root
    "$image_sh" base root
    echo 'nobody:x:65534:65534::/tmp:/bin/sh' >> root/etc/passwd
    echo 'nogroup:x:65534:' >> root/etc/group
    tar -C root -cf layer .
    LAYER=layer "$image_sh" image
    rm -r base root layer
}

case $1 in
java)
    java=$(dirname "$(dirname "$(readlink -f "$(command -v java)")")")
    mkdir -p root/opt/java root/bin
    tar -h --exclude={src.zip,ct.sym,'*nocoops*'} -C "$java" -cf - bin conf lib | tar -C root/opt/java -xf -
    ln -s /opt/java/bin/java root/bin/java
    image
    ;;
postgres)
    debian postgresql-15
    mkdir root
    cp -r --parents -t root /usr/lib/postgresql/15/{bin,lib/{plpgsql,dict_snowball,libpqwalreceiver}.so} \
        /usr/share/{postgresql/15,zoneinfo}
    image
    ;;
zookeeper)
    debian libzookeeper-java
    mkdir -p dist/lib
    cp -L /usr/share/java/{zookeeper,zookeeper-jute,slf4j-{api,simple},metrics-core,snappy-java,commons-{cli,io}}.jar dist/lib
    ;;
hdfs)
    # This Spark has the jars of Hadoop 2.7.3. Its setup script fails with a newer pypandoc.
    echo 'pypandoc<1.8' > constraints
    PIP_CONSTRAINT=$PWD/constraints python3 -m pip download --quiet --disable-pip-version-check --no-deps pyspark==2.4.8
    mkdir -p dist/share/hadoop/common/lib
    tar xzf pyspark-*.tar.gz -C dist/share/hadoop/common/lib --strip-components 3 --wildcards \
        --exclude={'spark*','scala*','hive*','jersey*','breeze*','spire*'} '*/deps/jars/*'
    # It lacks the web pages, without which the servers do not start.
    for app in hdfs datanode static; do
        mkdir -p dist/share/hadoop/hdfs/webapps/$app/WEB-INF
        echo '<web-app/>' > dist/share/hadoop/hdfs/webapps/$app/WEB-INF/web.xml
    done
    rm constraints pyspark-*.tar.gz
    ;;
esac
