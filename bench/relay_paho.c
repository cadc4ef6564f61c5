/* A typical Paho relay, used as a baseline. It republishes each message from the library's callback and runs until
 * killed. Unlike perun, it acknowledges an input before the output is sent.
 *
 * usage: bench_relay_paho PORT QOS IN OUT */
#include <MQTTAsync.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <unistd.h>

struct loop {
    MQTTAsync client;
    const char *in, *out;
    int qos;
};

static int on_message(void *context, char *topic, int topic_bytes, MQTTAsync_message *message)
{
    struct loop *loop = context;
    (void)topic_bytes;
    (void)MQTTAsync_send(loop->client, loop->out, message->payloadlen, message->payload, loop->qos, 0, NULL);
    MQTTAsync_freeMessage(&message);
    MQTTAsync_free(topic);
    return 1;
}
static void on_subscribed(void *context, MQTTAsync_successData *data)
{
    (void)context;
    (void)data;
    (void)printf("ready\n");
    (void)fflush(stdout);
}
static void on_connected(void *context, MQTTAsync_successData *data)
{
    struct loop *loop = context;
    (void)data;
    MQTTAsync_responseOptions options = MQTTAsync_responseOptions_initializer;
    options.onSuccess = on_subscribed;
    (void)MQTTAsync_subscribe(loop->client, loop->in, loop->qos, &options);
}
int main(int argc, char **argv)
{
    char url[64];
    if (argc != 5) return 2;
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    struct loop loop = {.qos = (int)strtol(argv[2], NULL, 10), .in = argv[3], .out = argv[4]};
    (void)snprintf(url, sizeof url, "tcp://127.0.0.1:%s", argv[1]);
    MQTTAsync_createOptions create = MQTTAsync_createOptions_initializer;
    create.maxBufferedMessages = 1000000;
    MQTTAsync_connectOptions options = MQTTAsync_connectOptions_initializer;
    options.maxInflight = 1000;
    options.onSuccess = on_connected;
    options.context = &loop;
    if (MQTTAsync_createWithOptions(&loop.client, url, "bench-paho", MQTTCLIENT_PERSISTENCE_NONE, NULL, &create) !=
        MQTTASYNC_SUCCESS)
        return 1;
    (void)MQTTAsync_setCallbacks(loop.client, &loop, NULL, on_message, NULL);
    if (MQTTAsync_connect(loop.client, &options) != MQTTASYNC_SUCCESS) return 1;
    for (;;) (void)pause();
}
