/* Notifies the service manager through the sd_notify(3) protocol. Does nothing if NOTIFY_SOCKET is not set. */
#pragma once

/* Reports that the process is ready to accept requests. */
void service_notify_ready(void);
