# A CA, a certificate for the API server, and a static token for each of its clients.

create_credentials() (
    rm -rf "$dir/credentials"
    mkdir "$dir/credentials"
    cd "$dir/credentials"
    openssl ecparam -name prime256v1 -genkey -noout -out key.pem
    openssl req -x509 -key key.pem -out ca.pem -days 365 -subj /CN=test-ca
    # Some TLS libraries refuse a CA's certificate as that of a server.
    openssl req -x509 -key key.pem -out server.pem -days 365 -subj /CN=kubernetes -CA ca.pem -CAkey key.pem \
        -addext basicConstraints=CA:FALSE \
        -addext "subjectAltName=IP:$CONTROL_ADDRESS,IP:${SERVICE_PREFIX}1,DNS:kubernetes.default.svc"
    add_user admin admin system:masters
    add_user proxy system:kube-proxy proxies
    for number in $(seq $MAX_NODES); do add_user "node$number" "system:node:node$number" system:nodes; done
)

add_user() {
    local file=$1 user=$2 group=$3 token
    token=$(</proc/sys/kernel/random/uuid)
    echo "$token,$user,$user,$group" >>tokens.csv
    echo "Authorization: Bearer $token" >"$file.header"
    install -m 600 /dev/stdin "$file.conf" <<END
apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: "https://$CONTROL_HOST:6443", certificate-authority: ca.pem}}]
users: [{name: test, user: {token: "$token"}}]
contexts: [{name: test, context: {cluster: test, user: test}}]
current-context: test
END
}
