// What a shell cannot do: `probe setcap FILE` grants CAP_NET_BIND_SERVICE, and `probe agent` prints the SSH agent's
// response to a request for its keys.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <sys/xattr.h>
#include <unistd.h>

int main(int argc, char **argv) {
    if (argc == 3 && !strcmp(argv[1], "setcap")) {
        unsigned char value[20] = {1, 0, 0, 2, 0, 4};
        return setxattr(argv[2], "security.capability", value, sizeof value, 0) ? perror("setxattr"), 1 : 0;
    }
    struct sockaddr_un address = {AF_UNIX};
    snprintf(address.sun_path, sizeof address.sun_path, "%s", getenv("SSH_AUTH_SOCK") ?: "");
    int agent = socket(AF_UNIX, SOCK_STREAM, 0);
    unsigned char length[4], response[255];
    if (connect(agent, (struct sockaddr *)&address, sizeof address) || write(agent, "\0\0\0\1\13", 5) != 5 ||
        recv(agent, length, 4, MSG_WAITALL) != 4 || recv(agent, response, length[3], MSG_WAITALL) != length[3]) {
        perror("agent");
        return 1;
    }
    return write(1, response, length[3]) != length[3];
}
