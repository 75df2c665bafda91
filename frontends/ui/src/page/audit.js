// The audit log, newest first. The server filters and paginates it.
import { session, withQuery } from './api.js';
import { PAGE_SIZE, card, empty, notice, pageHeader, pagination, parseOffset, queryView } from './components.js';
import { formatDateTime, plural } from './format.js';
import { dataTable, filterBar, goToOffset } from './list.js';
import { useQuery } from './query.js';

export function auditScreen({ params: { q = '', offset: offsetText } }) {
  const offset = parseOffset(offsetText);
  const query = useQuery('audit', withQuery('/api/audit', { namespace: session.namespace, q, offset, limit: PAGE_SIZE }), { isLive: false });
  const incompleteUntil = query.data?.incomplete_until_ms;
  return {
    title: 'Audit log',
    content: [
      pageHeader({ title: 'Audit log', subtitle: 'Who did what, when and from where.' }),
      incompleteUntil > 0 && notice('info', `The cluster no longer has all records from before ${formatDateTime(incompleteUntil)}.`),
      card({},
        filterBar('records', q, query.data && plural(query.data.total, 'record')),
        queryView(query, (data) => [data.rows.length ? dataTable(data) : empty('No records.'), pagination(offset, data.total, goToOffset)])),
    ],
  };
}
